package harness

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/tools/lab"
)

// SitePair is two linked clusters. Operations alternate between them.
type SitePair struct {
	*Bench
	Sites [2]*client.Client
}

// Close closes the clients of both sites.
func (p *SitePair) Close() {
	for _, c := range p.Sites {
		if c != nil {
			c.Close()
		}
	}
}

// CreateBucket creates a bucket at both sites.
func (p *SitePair) CreateBucket(ctx context.Context, bucket string, properties client.BucketProperties) error {
	_, errA := p.Sites[0].CreateBucket(ctx, bucket, properties)
	_, errB := p.Sites[1].CreateBucket(ctx, bucket, properties)
	return errors.Join(errA, errB)
}

// Link links a bucket, and waits until each site follows the other.
func (p *SitePair) Link(ctx context.Context, bucket string) error {
	invitation, err := admin.New(p.Sites[0]).InviteLink(ctx, bucket, nil)
	if err == nil {
		_, err = admin.New(p.Sites[1]).AcceptLink(ctx, bucket, invitation, nil)
	}
	if err != nil {
		return err
	}
	return p.AwaitState(ctx, admin.LinkFollowing)
}

// CountDifferences verifies the link of a bucket, and returns the number of keys that differ.
func (p *SitePair) CountDifferences(ctx context.Context, bucket string) (differences int, err error) {
	for v := new(admin.LinkVerification); ; {
		if v, err = admin.New(p.Sites[0]).VerifyLink(ctx, bucket, "", v.Cursor); err != nil {
			return 0, fmt.Errorf("verify the link of bucket %s: %w", bucket, err)
		}
		differences += len(v.Differences)
		if v.Cursor == "" {
			return differences, nil
		}
	}
}

// AwaitState waits until all links of both sites are in the given state.
func (p *SitePair) AwaitState(ctx context.Context, state admin.LinkState) error {
	return p.AwaitLinks(ctx, string(state), func(l admin.Link) bool { return l.State == state })
}

// AwaitLinks waits until all links of both sites satisfy a condition.
func (p *SitePair) AwaitLinks(ctx context.Context, description string, condition func(admin.Link) bool) error {
	return lab.Within(ctx, time.Minute, 200*time.Millisecond, func(ctx context.Context) error {
		for _, c := range p.Sites {
			links, err := admin.New(c).Links(ctx)
			if err != nil || slices.ContainsFunc(links, func(l admin.Link) bool { return !condition(l) }) {
				return errors.Join(err, fmt.Errorf("not all links are %s: %+v", description, links))
			}
		}
		return nil
	})
}
