package registry

import (
	"slices"

	"starling/client/admin"
)

// Backup returns the records that belong in a backup. users holds the users, their grants, and the
// revocations of users and certificates. credentials holds the hashes of passwords and tokens, and
// must be kept secret. Sessions and gossip keys are of no use to another cluster.
func (r *Registry) Backup() (users, credentials []Record) {
	return slices.Concat(r.All(User), r.Live(Grant), r.All(Certificate)), slices.Concat(r.Live(Password), r.Live(Token))
}

// Restore adds the users of a backup of which the registry has no record, with their grants and
// credentials. It leaves every other user as it is, so it never adds a right or a credential to an
// existing user, and never undoes a revocation. It also adds the backup's revocations, so that the
// certificates that the old cluster rejected stay invalid.
//
// The arguments are the results of [Registry.Backup]. Credentials are accepted only in credentials,
// because users may come from a file that is not authenticated. The records keep their revocation
// vectors, so a revocation that this node has not yet received still wins when it arrives.
func (c *Change) Restore(users, credentials []Record) (result admin.RestoredUsers) {
	added := map[Key]int{} // The index of each added user in result.Added.
	for _, r := range users {
		switch {
		case r.Kind != User && r.Kind != Certificate:
		case !isValidRoot(r):
			c.reject(ErrInvalid, "the backup has a malformed record of the user or certificate %.80q", r.Name)
		case !c.before.Has(r.Key):
			c.records = append(c.records, r)
			if r.IsSet() {
				added[r.Key] = len(result.Added)
				result.Added = append(result.Added, admin.RestoredUser{Name: r.Name})
			} else if r.Kind == User {
				result.RevokedUsers = append(result.RevokedUsers, r.Name)
			} else {
				result.RevokedCertificates = append(result.RevokedCertificates, r.Name)
			}
		case !r.IsSet() && c.before.Get(r.Key).IsSet():
			// Removing the user could lock out the operator, who is usually signed in as the first
			// admin.
			result.NotRevoked = append(result.NotRevoked, r.Name)
		case !r.IsSet():
		case c.before.Get(r.Key).IsSet():
			result.Existing = append(result.Existing, r.Name)
		default:
			result.Removed = append(result.Removed, r.Name)
		}
	}

	parents := c.before.Merge(c.records, c.now)
	for i, r := range slices.Concat(users, credentials) {
		at, isAdded := added[r.Parent]
		if !isAdded || c.before.Has(r.Key) || r.Expired(c.now) {
			continue
		}

		user := &result.Added[at]
		parent := parents.Get(r.Parent)
		isCredential := i >= len(users)
		switch {
		case !parents.InForce(r):
			continue
		case r.Key == childKey(parent, Grant, r.Text) && checkGrant(admin.ParseGrant(r.Text)) == nil:
		case r.Key == childKey(parent, Password, "") && isCredential:
			user.Password = true
		case r.Kind == Token && isCredential:
			user.Tokens = append(user.Tokens, r.Name)
		default:
			c.reject(ErrInvalid, "the backup has a malformed record of the user %s", user.Name)
		}
		c.records = append(c.records, r)
	}

	after := c.before.Merge(c.records, c.now)
	for i := range result.Added {
		result.Added[i].Grants = after.Grants(result.Added[i].Name)
	}

	return result
}

// isValidRoot reports whether a record of a user or certificate could have been made by a [Change].
func isValidRoot(r Record) bool {
	if r.Parent != (Key{}) || r.Generation != 0 || r.ExpiresMS != 0 {
		return false
	}
	if r.Kind == User {
		return validUser.MatchString(r.Name)
	}
	return validFingerprint.MatchString(r.Name) && !r.IsSet()
}
