package adminapi

// This file implements the routes for sessions, users, tokens, certificate revocations and gossip
// keys.

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/go-chi/chi/v5"

	"starling/client"
	"starling/client/admin"
	"starling/internal/certs"
	"starling/ring"
	"starling/server/auth"
	"starling/server/auth/registry"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
)

// Default and maximum lifetime of a token.
const (
	defaultTokenLifetime = 90 * 24 * time.Hour
	maxTokenLifetime     = 3650 * 24 * time.Hour
)

func (api *API) accessRoutes() {
	api.get("/v1/session", api.handler(forUsers, api.getSession))
	api.router.Post("/v1/session", api.handler(forAuthenticatedUsers, api.signIn))
	api.router.Delete("/v1/session", api.handler(forAuthenticatedUsers, api.signOut))

	api.get("/v1/users", api.handler(forAuthenticatedAdmins, api.getUsers))
	api.router.Put("/v1/users/{user}", api.handler(forAuthenticatedAdmins, api.createUser))
	api.router.Delete("/v1/users/{user}",
		api.handler(forAuthenticatedAdmins, requireConfirm("user", api.removeUser), "confirm"))
	api.router.Put("/v1/users/{user}/password", api.handler(forAuthenticatedUsers, api.setPassword))
	api.router.Delete("/v1/users/{user}/password",
		api.handler(forAuthenticatedAdmins, requireConfirm("user", api.removePassword), "confirm"))
	api.router.Post("/v1/users/{user}/grant",
		api.handler(forAuthenticatedAdmins, api.changeGrants(api.changeUser, (*registry.Change).Grant)))
	api.router.Post("/v1/users/{user}/revoke",
		api.handler(forAuthenticatedAdmins, api.changeGrants(api.revokeFromUser, (*registry.Change).Revoke)))

	api.get("/v1/tokens", api.handler(forAuthenticatedAdmins, api.getTokens))
	api.router.Post("/v1/tokens", api.handler(forAuthenticatedAdmins, api.createToken))
	api.router.Delete("/v1/tokens/{id}",
		api.handler(forAuthenticatedAdmins, requireConfirm("id", api.revokeToken), "confirm"))

	api.get("/v1/revocations", api.handler(forAuthenticatedAdmins, api.getRevocations))
	api.router.Post("/v1/revocations", api.handler(forAnyone, api.deliverRevocation))
	api.router.Put("/v1/revocations/{fingerprint}",
		api.handler(forAuthenticatedAdmins, requireConfirm("fingerprint", api.revokeCertificate), "confirm"))

	api.get("/v1/cluster/keys", api.handler(forOperators, api.getKeyring))
	api.router.Post("/v1/cluster/keys", api.handler(forAuthenticatedAdmins, api.rotateKeyring))
}

// pathParam returns the named path parameter, percent-decoded.
func pathParam(r *http.Request, name string) string {
	value := chi.URLParam(r, name)
	if decoded, err := url.PathUnescape(value); err == nil && r.URL.RawPath != "" {
		return decoded
	}
	return value
}

// changeResult converts the result of an access registry change to a response document or a
// problem.
func (api *API) changeResult(pending []ring.NodeID, err error) (admin.Propagation, *problem.Problem) {
	var k *problem.Kind
	switch {
	case err == nil:
		return admin.Propagation{Pending: nodeNames(api.node.Cluster.Map(), pending)}, nil
	case errors.As(err, new(*auth.Rejection)):
		return admin.Propagation{}, gate.AuthProblem(err)
	case errors.Is(err, registry.ErrInvalid):
		k = problem.KindBody
	case errors.Is(err, registry.ErrNotFound):
		k = problem.KindNoRoute
	case errors.Is(err, registry.ErrConflict):
		k = problem.KindPrecondition
	default:
		return admin.Propagation{}, api.changeProblem(err, "it is safe to repeat the request on another node.")
	}

	return admin.Propagation{}, k.New(
		problem.ErrorSentence(err, registry.ErrInvalid, registry.ErrNotFound, registry.ErrConflict) +
			" Nothing changed.")
}

func (api *API) getSession(w http.ResponseWriter, r *http.Request) *problem.Problem {
	guard, c := api.node.Guard, &requestOf(r).Caller
	grants, err := guard.Grants(c)
	if err != nil {
		return gate.AuthProblem(err)
	}

	return wire.RespondNoStore(w, admin.Session{
		Security:   guard.Certs().Level().String(),
		User:       c.User,
		Method:     string(c.Method),
		Grants:     append([]admin.Grant{}, grants...),
		Expires:    client.Time{Time: c.Expires()},
		AgeSeconds: int64(guard.Age().Seconds()),
	})
}

func (api *API) signIn(w http.ResponseWriter, r *http.Request) *problem.Problem {
	v := requestOf(r)
	if api.gate.IsFromAllowedPage(r) {
		return api.gate.Deny(&v.Caller, problem.KindOrigin, "cross-origin sign-in",
			"A page of another origin cannot start a session. Send the token with every request instead.")
	}

	v.subject = "signed in by " + string(v.Method)
	secret, err := api.node.Guard.SignIn(r.Context(), &v.Caller)
	if _, p := api.changeResult(nil, err); p != nil {
		return p
	}

	setSession(w, secret, time.Until(v.Expires())+time.Second)
	return api.getSession(w, r)
}

func (api *API) signOut(w http.ResponseWriter, r *http.Request) *problem.Problem {
	v := requestOf(r)
	v.subject = "signed out"
	propagation, p := api.changeResult(api.node.Guard.SignOut(r.Context(), &v.Caller))
	if p != nil {
		return p
	}

	setSession(w, "", -time.Second)
	return wire.RespondNoStore(w, propagation)
}

// setSession sets the session cookie. A negative lifetime deletes the cookie.
func setSession(w http.ResponseWriter, secret string, lifetime time.Duration) {
	http.SetCookie(w, &http.Cookie{
		Name:     gate.SessionCookie,
		Value:    secret,
		Path:     "/",
		MaxAge:   int(lifetime.Seconds()),
		Secure:   true,
		HttpOnly: true,
		SameSite: http.SameSiteStrictMode,
	})
}

func userDocument(known *registry.Registry, name string) admin.User {
	return admin.User{
		Name:        name,
		HasPassword: known.InForce(known.Password(name)),
		Grants:      append([]admin.Grant{}, known.Grants(name)...),
	}
}

func (api *API) getUsers(w http.ResponseWriter, _ *http.Request) *problem.Problem {
	known := api.node.Guard.Registry()
	doc := admin.UsersDocument{Users: []admin.User{}}
	for _, user := range known.Live(registry.User) {
		doc.Users = append(doc.Users, userDocument(known, user.Name))
	}
	return wire.RespondNoStore(w, doc)
}

// changeUser applies edit to the user named in the path and responds with the updated user.
func (api *API) changeUser(
	w http.ResponseWriter, r *http.Request, edit func(c *registry.Change, user string),
) *problem.Problem {
	name := pathParam(r, "user")
	propagation, p := api.changeResult(api.node.Guard.Change(r.Context(), func(c *registry.Change) { edit(c, name) }))
	if p != nil {
		return p
	}

	doc := userDocument(api.node.Guard.Registry(), name)
	doc.Propagation = propagation
	return wire.RespondNoStore(w, doc)
}

func (api *API) createUser(w http.ResponseWriter, r *http.Request) *problem.Problem {
	if _, p := wire.ReadFields(w, r, nil); p != nil {
		return problem.BadBody(
			"A request to create a user must not have a body. Set the password and grants afterwards, " +
				"with /v1/users/{user}/password and /v1/users/{user}/grant.")
	}
	return api.changeUser(w, r, (*registry.Change).CreateUser)
}

func (api *API) removeUser(w http.ResponseWriter, r *http.Request) *problem.Problem {
	return api.revoke(w, r, func(c *registry.Change) { c.RemoveUser(pathParam(r, "user")) })
}

func (api *API) setPassword(w http.ResponseWriter, r *http.Request) *problem.Problem {
	// Users must authenticate with their current password to change it. Otherwise a stolen token or
	// session could be used to set a password.
	guard, c := api.node.Guard, &requestOf(r).Caller
	if c.Method != auth.ByPassword || c.User != pathParam(r, "user") {
		if p := api.requireAdmin(r); p != nil {
			return p
		}
	}

	var password string
	if _, p := wire.ReadFields(w, r, map[string]any{"password": &password}); p != nil {
		// Do not return p, which may quote the password.
		return problem.BadBody(`The body must be {"password": "..."}.`)
	}
	if len(password) < auth.MinPassword || len(password) > auth.MaxPassword {
		return problem.BadBody(fmt.Sprintf("The password must have between %d and %d bytes.",
			auth.MinPassword, auth.MaxPassword))
	}

	hash, err := guard.HashPassword(r.Context(), password)
	if err != nil {
		return problem.Rejection(problem.KindOverloaded, op.Admin, err.Error())
	}
	if _, err := guard.Grants(c); err != nil { // An admin may have reset the password while it was being hashed.
		return gate.AuthProblem(err)
	}
	return api.revokeFromUser(w, r, func(c *registry.Change, user string) { c.SetPassword(user, hash) })
}

func (api *API) removePassword(w http.ResponseWriter, r *http.Request) *problem.Problem {
	return api.revokeFromUser(w, r, func(c *registry.Change, user string) { c.SetPassword(user, "") })
}

// changeGrants returns a handler that passes edit, for each grant in the body, to apply.
func (api *API) changeGrants(
	apply func(http.ResponseWriter, *http.Request, func(*registry.Change, string)) *problem.Problem,
	edit func(*registry.Change, string, admin.Grant),
) Handler {
	return func(w http.ResponseWriter, r *http.Request) *problem.Problem {
		// wire.ReadFields also rejects unknown fields inside a grant. Otherwise, misspelling
		// "prefix" would grant access to the whole bucket.
		var grants []admin.Grant
		if _, p := wire.ReadFields(w, r, map[string]any{"grants": &grants}); p != nil {
			return p
		}
		if len(grants) == 0 {
			return problem.BadBody(
				`The body must list at least one grant, as in {"grants": [{"right": "read", "bucket": ` +
					`"photos", "prefix": "2026/"}]}.`)
		}

		requestOf(r).subject = fmt.Sprintf("%s %q", problem.Truncate(pathParam(r, "user")), grants)
		return apply(w, r, func(c *registry.Change, user string) {
			for _, g := range grants {
				edit(c, user, g)
			}
		})
	}
}

func tokenDocument(r registry.Record) admin.Token {
	return admin.Token{
		ID:      r.Name,
		User:    r.Parent.Name,
		Note:    r.Text,
		Created: wire.TimeOf(r.SetMS),
		Expires: wire.TimeOf(r.ExpiresMS),

		IsAccessKey: auth.IsAccessKey(r),
	}
}

func (api *API) getTokens(w http.ResponseWriter, _ *http.Request) *problem.Problem {
	tokens := api.node.Guard.Registry().Live(registry.Token)
	doc := admin.TokensDocument{Tokens: []admin.Token{}}
	slices.SortStableFunc(tokens, func(a, b registry.Record) int { return cmp.Compare(a.SetMS, b.SetMS) })
	for _, token := range tokens {
		doc.Tokens = append(doc.Tokens, tokenDocument(token))
	}
	return wire.RespondNoStore(w, doc)
}

func (api *API) createToken(w http.ResponseWriter, r *http.Request) *problem.Problem {
	const maxSeconds = int64(maxTokenLifetime / time.Second)
	var user, note string
	var isAccessKey bool
	seconds := wire.BoundedField{
		Value:   int64(defaultTokenLifetime / time.Second),
		Allowed: fmt.Sprintf("an integer from 1 to %d (3650 days)", maxSeconds),
		Within:  func(n int64) bool { return n >= 1 && n <= maxSeconds },
	}

	fields := map[string]any{"user": &user, "note": &note, "seconds": &seconds, "access_key": &isAccessKey}
	if _, p := wire.ReadFields(w, r, fields); p != nil {
		return p
	}
	if user == "" {
		return problem.BadBody(`The field "user" is required. The token has the permissions of that user.`)
	}

	newSecret := auth.NewSecret
	if isAccessKey {
		newSecret = auth.NewAccessKey
	}

	secret, token := newSecret(time.Duration(seconds.Value) * time.Second)
	requestOf(r).subject = fmt.Sprintf("token %s for %s", token.ID, user)
	propagation, p := api.changeResult(api.node.Guard.Change(r.Context(), func(c *registry.Change) {
		c.AddToken(user, token, note)
	}))
	if p != nil {
		return p
	}

	doc := tokenDocument(api.node.Guard.Registry().Get(registry.Key{Kind: registry.Token, Name: token.ID}))
	doc.Secret, doc.Propagation = secret, propagation
	return wire.RespondNoStore(w, doc)
}

func (api *API) revokeToken(w http.ResponseWriter, r *http.Request) *problem.Problem {
	return api.revoke(w, r, func(c *registry.Change) {
		c.RevokeCredential(registry.Key{Kind: registry.Token, Name: pathParam(r, "id")})
	})
}

func (api *API) getRevocations(w http.ResponseWriter, _ *http.Request) *problem.Problem {
	doc := admin.RevocationsDocument{Revocations: []admin.Revocation{}}
	for _, r := range api.node.Guard.Registry().All(registry.Certificate) {
		doc.Revocations = append(doc.Revocations, admin.Revocation{
			Fingerprint: r.Name,
			Revoked:     client.Time{Time: r.RevokedAt()},
		})
	}
	return wire.RespondNoStore(w, doc)
}

func (api *API) revokeCertificate(w http.ResponseWriter, r *http.Request) *problem.Problem {
	fingerprint := pathParam(r, "fingerprint")
	if fingerprint == certs.Fingerprint(api.node.Guard.Certs().Certificate()) {
		return problem.KindPrecondition.New(
			"This certificate belongs to the node that received the request. Give the node a new certificate " +
				"first or, to cut the node off, send the request to another node. Nothing changed.")
	}

	if fingerprint == requestOf(r).Credential() {
		return problem.KindPrecondition.New(
			"This is the certificate that you are using, so you would lock yourself out. " +
				"Renew it, then revoke the old one. Nothing changed.")
	}

	return api.revoke(w, r, func(c *registry.Change) { c.RevokeCertificate(fingerprint) })
}

func (api *API) keyring(propagation admin.Propagation) admin.Keyring {
	doc := admin.Keyring{Keys: []admin.GossipKey{}, Propagation: propagation}
	for i, key := range api.node.Guard.Registry().GossipKeys() {
		doc.Keys = append(doc.Keys, admin.GossipKey{ID: key.Name, Created: wire.TimeOf(key.SetMS), Primary: i == 0})
	}
	return doc
}

func (api *API) getKeyring(w http.ResponseWriter, _ *http.Request) *problem.Problem {
	if api.node.Guard.Certs() == nil {
		return securityOff()
	}
	return wire.RespondNoStore(w, api.keyring(admin.Propagation{}))
}

func (api *API) rotateKeyring(w http.ResponseWriter, r *http.Request) *problem.Problem {
	propagation, p := api.changeResult(api.node.Guard.RotateGossipKey(r.Context()))
	if p != nil {
		return p
	}
	api.recordAction(r, "rotated the gossip key")
	return wire.RespondNoStore(w, api.keyring(propagation))
}
