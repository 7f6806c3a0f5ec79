package httpapi

import (
	"fmt"
	"net/http"
	"net/url"

	"starling/server/link"
	"starling/store/bucket"
)

// Many HTTP clients and proxies resolve "." and ".." in a path before they send it. A request for
// the key ".." then arrives as a request for its bucket, and a key with unescaped slashes can
// arrive at any route. Destructive admin requests therefore require a "confirm" query parameter,
// which key requests never have.

// requireConfirm wraps h so that it runs only if the "confirm" query parameter equals the path
// parameter pathName.
func requireConfirm(pathName string, h adminHandler) adminHandler {
	return func(w http.ResponseWriter, r *http.Request) *problem {
		if p := checkConfirm(r, pathParam(r, pathName), "This request cannot be undone"); p != nil {
			return p
		}
		return h(w, r)
	}
}

// checkConfirm returns nil if the "confirm" query parameter equals name. Otherwise it returns a
// problem whose detail begins with reason.
func checkConfirm(r *http.Request, name, reason string) *problem {
	if query := r.URL.Query(); query.Has("confirm") && query.Get("confirm") == name {
		return nil
	}
	return badParameter("confirm", fmt.Sprintf(
		"%s, so it requires ?confirm=%s. If you meant to address a key, your HTTP client has removed \".\" or \"..\" "+
			"from the path: send the path unchanged, or use a batch. Nothing changed.",
		reason, url.QueryEscape(truncate(name))))
}

// ifLinked returns a clause that states the effect on a linked bucket's other site, or "" if the
// bucket is not linked. effect must end with a preposition.
func ifLinked(r bucket.Record, effect string) string {
	if peer := link.PeerCluster(r); peer != "" {
		return " and " + effect + " the other site (cluster " + peer + ")"
	}
	return ""
}
