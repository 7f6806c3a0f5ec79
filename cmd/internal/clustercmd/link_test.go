package clustercmd

import (
	"testing"

	"starling/client"
)

func TestSummarizeLink(t *testing.T) {
	for want, link := range map[string]client.Link{
		"following, 0.2 s and 12 keys behind":      {State: client.LinkFollowing, LagSeconds: 0.25, LagKeys: 12},
		"copying, 250 of about 1000 keys compared": {State: client.LinkCopying, ComparedKeys: 250, TotalKeys: 1000},
		"disconnected, 1 h 06 min behind":          {State: client.LinkDisconnected, LagSeconds: 4000, Inviting: true},

		"waiting for the other site to accept the invitation": {State: client.LinkWaiting, Inviting: true},
	} {
		if got := summarizeLink(link); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
