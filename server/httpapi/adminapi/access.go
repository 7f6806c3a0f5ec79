package adminapi

import (
	"bytes"
	"context"
	"io"
	"net/http"

	"starling/client/admin"
	"starling/coordinator/admit"
	"starling/server/auth"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/conns"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
)

// accessRule specifies who may use a route. Routes that read or write values use httpapi.opRights
// instead. The OpenAPI document lists both as x-access, and a test checks that the server matches
// it.
type accessRule struct {
	// public is true if the route requires no credentials and ignores any that are sent.
	public bool
	// right is the permission that the route requires. If it is empty, any user is accepted, and
	// the handler may do its own checks.
	right admin.Right
	// needsCredentials is true if the route rejects anonymous requests unless security is off.
	// Otherwise, an anonymous client could give itself lasting access while security is being
	// enabled on a cluster.
	needsCredentials bool
	// needsSecurity is true if the route does not work while security is off.
	needsSecurity bool
}

var (
	forAnyone              = accessRule{public: true}
	forUsers               = accessRule{}
	forOperators           = accessRule{right: admin.RightOperate}
	forBackupUsers         = accessRule{right: admin.RightBackup}
	forAdmins              = accessRule{right: admin.RightAdmin}
	forAuthenticatedUsers  = accessRule{needsCredentials: true, needsSecurity: true}
	forAuthenticatedAdmins = accessRule{right: admin.RightAdmin, needsCredentials: true, needsSecurity: true}
	forLinkingAdmins       = accessRule{right: admin.RightAdmin, needsCredentials: true}
)

// request holds the state of a request to a route that has an [accessRule].
type request struct {
	auth.Caller
	// subject describes the request in the audit log.
	subject string
	client  *admit.Client
}

type requestKey struct{}

func withRequest(w *conns.Exchange, r *http.Request) *http.Request {
	v := &request{Caller: auth.Caller{From: r.RemoteAddr, Action: problem.Truncate(r.Method) + " " + r.Pattern}}
	v.client = &w.Client

	r = r.WithContext(context.WithValue(r.Context(), requestKey{}, v))
	r.Body = &w.Body
	return r
}

func requestOf(r *http.Request) *request {
	return r.Context().Value(requestKey{}).(*request)
}

// authorize authenticates the caller and checks it against the route's access rule.
func (api *API) authorize(w http.ResponseWriter, r *http.Request, rule accessRule) *problem.Problem {
	guard, c := api.node.Guard, &requestOf(r).Caller
	switch user, isRelayed := r.Context().Value(relayedCallerKey{}).(string); {
	case isRelayed:
		return api.authorizeRelayed(c, user, rule)
	case rule.public:
		return api.gate.CheckTransport(r, c)
	}

	switch p := api.gate.Identify(w, r, c); {
	case p != nil:
		return p
	case guard.Certs() == nil && rule.needsSecurity:
		return securityOff()
	case guard.Certs() == nil:
		return nil
	case rule.needsCredentials && c.Method == "":
		return api.denyAnonymous(c)
	}

	// Read the body before checking permissions. Otherwise a client could pass the check, delay the
	// body, and complete the request after its permissions were revoked.
	requestOf(r).client.Tenant.User = c.User
	if p := prefetchBody(r, wire.MaxFieldsBytes); p != nil {
		return p
	}

	if rule.right == "" {
		_, err := guard.Grants(c)
		return gate.AuthProblem(err)
	}
	return gate.AuthProblem(guard.Check(c, rule.right, "", ""))
}

// denyAnonymous rejects a caller without credentials for a request that requires them at every
// security level.
func (api *API) denyAnonymous(c *auth.Caller) *problem.Problem {
	return api.gate.Deny(c, problem.KindUnauthenticated, "no credentials",
		"This request requires credentials sent over HTTPS, even if the cluster allows other "+
			"requests without credentials.")
}

func securityOff() *problem.Problem {
	return problem.KindPrecondition.New(
		"Security is disabled on this node, so it has no users, tokens or gossip keys. " +
			"Create certificates with starling cert, and start the node with --certs-dir; see docs/operate/security.md.")
}

// audit records the outcome of a mutating request in the audit log.
func (api *API) audit(r *http.Request, p *problem.Problem) {
	switch v := requestOf(r); {
	case r.Method == http.MethodGet || r.Method == http.MethodHead:
	case p == nil:
		api.node.Guard.AuditAction(&v.Caller, v.auditSubject(r), "")
	case !p.Audited:
		// Log only the slug, because the detail may quote the request.
		api.node.Guard.AuditAction(&v.Caller, v.auditSubject(r), p.Kind.Slug)
	}
}

// auditSubject returns the subject set by the handler, or the request URL if none was set. The URL
// is safe to log because the URLs of mutating admin requests contain no keys.
func (v *request) auditSubject(r *http.Request) string {
	if v.subject != "" {
		return v.subject
	}
	return r.URL.RequestURI()
}

// prefetchBody waits for a body of up to maxBytes, so that reading it later does not block.
func prefetchBody(r *http.Request, maxBytes int64) *problem.Problem {
	body, err := io.ReadAll(io.LimitReader(r.Body, maxBytes+1))
	if err != nil {
		return problem.BadBody("The request body was cut off or timed out.")
	}

	r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(body), r.Body))
	return nil
}
