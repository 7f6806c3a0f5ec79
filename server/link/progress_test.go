package link

import (
	"testing"
	"time"

	"starling/client/admin"
	"starling/store/bucket"
)

func TestStatusOfALinkWithoutOtherSites(t *testing.T) {
	now := time.Now()
	s := &Service{opts: Options{Now: func() time.Time { return now }}}
	sites := bucket.SitesOf(bucket.Site{ID: 1, Name: "east"}).Remove(2)

	for _, tc := range []struct {
		name                  string
		isInviting, isRenewal bool
		want                  admin.LinkState
	}{
		{"no invitation", false, false, admin.LinkAlone},
		{"a renewal that no site can accept", true, true, admin.LinkAlone},
		{"an invitation for a new site", true, false, admin.LinkWaiting},
	} {
		l := bucket.Link{ID: 1, Number: 1, Shards: 1, Sites: sites, IsInviting: tc.isInviting}
		l.Invitation = bucket.Invitation{IssuedMS: now.UnixMilli(), IsRenewal: tc.isRenewal}

		got := s.statuses(bucket.Record{Name: "b", Link: l})
		if len(got) != 1 || got[0].State != tc.want || got[0].OwnSite != "east" {
			t.Errorf("%s: got %+v, want the state %s", tc.name, got, tc.want)
		}
	}
}
