package auth

import (
	"context"
	"errors"
	"fmt"

	"starling/client/admin"
	"starling/ring"
	"starling/server/auth/registry"
)

// BackUpUsers returns the two encoded results of [registry.Registry.Backup]. It first pulls from
// other members, for at most two seconds, so that the backup has their latest revocations.
func (g *Guard) BackUpUsers(ctx context.Context) (users, credentials []byte) {
	callAll(ctx, g.sampleMembers(), g.pull)
	u, c := g.Registry().Backup()
	return savedMessage.Append(nil, savedRegistry{Records: u}), savedMessage.Append(nil, savedRegistry{Records: c})
}

// RestoreUsers applies [registry.Change.Restore] to the results of [Guard.BackUpUsers], of which
// credentials may be nil. It returns the members that have not confirmed the change. After an
// error, or if dryRun is set, nothing has changed.
func (g *Guard) RestoreUsers(
	ctx context.Context, users, credentials []byte, dryRun bool,
) (result admin.RestoredUsers, pending []ring.NodeID, err error) {
	u, usersErr := savedMessage.Decode(users)
	c, credentialsErr := savedMessage.Decode(credentials)
	if err := errors.Join(usersErr, credentialsErr); err != nil {
		return result, nil, fmt.Errorf("decode the users of the backup: %w", err)
	}

	// Pull first, so that a user that was just created at another member counts as existing.
	callAll(ctx, g.sampleMembers(), g.pull)
	restore := func(change *registry.Change) { result = change.Restore(u.Records, c.Records) }
	if dryRun {
		change := g.newChange()
		restore(change)
		_, _, err = change.Done()
		return result, nil, err
	}

	if pending, err = g.Change(ctx, restore); err != nil {
		return admin.RestoredUsers{}, nil, err
	}

	for _, user := range result.Added {
		g.AuditAction(&Caller{Action: "restore --users"},
			fmt.Sprintf("user %s with the grants %v and the tokens %v", user.Name, user.Grants, user.Tokens), "")
	}

	return result, pending, nil
}
