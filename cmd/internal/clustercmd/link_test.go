package clustercmd

import (
	"testing"

	"starling/client/admin"
)

func TestSummarizeLink(t *testing.T) {
	for want, link := range map[string]admin.Link{
		"following, 0.2 s and 12 keys behind":      {State: admin.LinkFollowing, LagSeconds: 0.25, LagKeys: 12},
		"copying, 250 of about 1000 keys compared": {State: admin.LinkCopying, ComparedKeys: 250, TotalKeys: 1000},
		"disconnected, 1 h 06 min behind":          {State: admin.LinkDisconnected, LagSeconds: 4000, Inviting: true},

		"waiting for a new site to accept the invitation": {State: admin.LinkWaiting, Inviting: true},
	} {
		if got := summarizeLink(link); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
