package oracle

// This file holds the rule for a site that is removed from a link. The site may take its last
// writes with it. A write that has reached one of the other sites must reach them all.

// MaxSites is the maximum number of linked sites in a history.
const MaxSites = 4

// markStranded sets [Call.mayBeStranded] for the calls at removed sites whose values no call at
// another site has returned. A delete has no value, so only the rule [Diverged] applies to it.
func (h *History) markStranded() {
	isSeen := map[int]bool{}
	for _, r := range h.Calls {
		if !h.IsRemoved[r.Site] && r.Outcome == Acknowledged {
			for _, e := range r.elements() {
				isSeen[e.Write] = true
			}
		}
	}

	for _, w := range h.Calls {
		w.mayBeStranded = h.IsRemoved[w.Site] && !isSeen[w.ID]
	}
}

// mustOutlast reports whether r is a final read that must reflect the acknowledged write w.
func mustOutlast(w, r *Call) bool { return r.Level == Final && !w.mayBeStranded }
