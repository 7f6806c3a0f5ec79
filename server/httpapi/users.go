package httpapi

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
	"starling/internal/certs"
	"starling/ring"
	"starling/server/auth"
	"starling/server/auth/registry"
)

// Default and maximum lifetime of a token.
const (
	defaultTokenLifetime = 90 * 24 * time.Hour
	maxTokenLifetime     = 3650 * 24 * time.Hour
)

func (s *Server) accessRoutes() {
	s.get("/v1/session", s.admin(forUsers, s.getSession))
	s.router.Post("/v1/session", s.admin(forAuthenticatedUsers, s.signIn))
	s.router.Delete("/v1/session", s.admin(forAuthenticatedUsers, s.signOut))

	s.get("/v1/users", s.admin(forAuthenticatedAdmins, s.getUsers))
	s.router.Put("/v1/users/{user}", s.admin(forAuthenticatedAdmins, s.createUser))
	s.router.Delete("/v1/users/{user}",
		s.admin(forAuthenticatedAdmins, requireConfirm("user", s.removeUser), "confirm"))
	s.router.Put("/v1/users/{user}/password", s.admin(forAuthenticatedUsers, s.setPassword))
	s.router.Delete("/v1/users/{user}/password",
		s.admin(forAuthenticatedAdmins, requireConfirm("user", s.removePassword), "confirm"))
	s.router.Post("/v1/users/{user}/grant", s.admin(forAuthenticatedAdmins, s.changeGrants((*registry.Change).Grant)))
	s.router.Post("/v1/users/{user}/revoke", s.admin(forAuthenticatedAdmins, s.changeGrants((*registry.Change).Revoke)))

	s.get("/v1/tokens", s.admin(forAuthenticatedAdmins, s.getTokens))
	s.router.Post("/v1/tokens", s.admin(forAuthenticatedAdmins, s.createToken))
	s.router.Delete("/v1/tokens/{id}", s.admin(forAuthenticatedAdmins, requireConfirm("id", s.revokeToken), "confirm"))

	s.get("/v1/revocations", s.admin(forAuthenticatedAdmins, s.getRevocations))
	s.router.Put("/v1/revocations/{fingerprint}",
		s.admin(forAuthenticatedAdmins, requireConfirm("fingerprint", s.revokeCertificate), "confirm"))

	s.get("/v1/cluster/keys", s.admin(forOperators, s.getKeyring))
	s.router.Post("/v1/cluster/keys", s.admin(forAuthenticatedAdmins, s.rotateKeyring))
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
func (s *Server) changeResult(pending []ring.NodeID, err error) (client.Propagation, *problem) {
	var k *problemKind
	switch {
	case err == nil:
		return client.Propagation{Pending: nodeNames(s.opts.Cluster.Map(), pending)}, nil
	case errors.As(err, new(*auth.Rejection)):
		return client.Propagation{}, authProblem(err)
	case errors.Is(err, registry.ErrInvalid):
		k = kindBody
	case errors.Is(err, registry.ErrNotFound):
		k = kindNoRoute
	case errors.Is(err, registry.ErrConflict):
		k = kindPrecondition
	default:
		return client.Propagation{}, s.changeProblem(err, "it is safe to repeat the request on another node.")
	}

	return client.Propagation{}, k.new(
		errorSentence(err, registry.ErrInvalid, registry.ErrNotFound, registry.ErrConflict) +
			" Nothing changed.")
}

// revoke applies edit to the access registry and responds with the members that have not confirmed
// it yet.
func (s *Server) revoke(w http.ResponseWriter, r *http.Request, edit func(*registry.Change)) *problem {
	propagation, p := s.changeResult(s.opts.Guard.Change(r.Context(), edit))
	if p != nil {
		return p
	}
	return respondNoStore(w, propagation)
}

func (s *Server) getSession(w http.ResponseWriter, r *http.Request) *problem {
	guard, c := s.opts.Guard, &adminRequestOf(r).Caller
	grants, err := guard.Grants(c)
	if err != nil {
		return authProblem(err)
	}

	return respondNoStore(w, client.Session{
		Security:   guard.Certs().Level().String(),
		User:       c.User,
		Method:     string(c.Method),
		Grants:     append([]client.Grant{}, grants...),
		Expires:    client.Time{Time: c.Expires()},
		AgeSeconds: int64(guard.Age().Seconds()),
	})
}

func (s *Server) signIn(w http.ResponseWriter, r *http.Request) *problem {
	v := adminRequestOf(r)
	if s.isFromAllowedPage(r) {
		return s.deny(&v.Caller, kindOrigin, "cross-origin sign-in",
			"A page of another origin cannot start a session. Send the token with every request instead.")
	}

	v.subject = "signed in by " + string(v.Method)
	secret, err := s.opts.Guard.SignIn(r.Context(), &v.Caller)
	if _, p := s.changeResult(nil, err); p != nil {
		return p
	}

	setSession(w, secret, time.Until(v.Expires())+time.Second)
	return s.getSession(w, r)
}

func (s *Server) signOut(w http.ResponseWriter, r *http.Request) *problem {
	v := adminRequestOf(r)
	v.subject = "signed out"
	propagation, p := s.changeResult(s.opts.Guard.SignOut(r.Context(), &v.Caller))
	if p != nil {
		return p
	}

	setSession(w, "", -time.Second)
	return respondNoStore(w, propagation)
}

// setSession sets the session cookie. A negative lifetime deletes the cookie.
func setSession(w http.ResponseWriter, secret string, lifetime time.Duration) {
	http.SetCookie(w, &http.Cookie{
		Name:     sessionCookie,
		Value:    secret,
		Path:     "/",
		MaxAge:   int(lifetime.Seconds()),
		Secure:   true,
		HttpOnly: true,
		SameSite: http.SameSiteStrictMode,
	})
}

func userDocument(known *registry.Registry, name string) client.User {
	return client.User{
		Name:        name,
		HasPassword: known.InForce(known.Password(name)),
		Grants:      append([]client.Grant{}, known.Grants(name)...),
	}
}

func (s *Server) getUsers(w http.ResponseWriter, _ *http.Request) *problem {
	known := s.opts.Guard.Registry()
	doc := client.UsersDocument{Users: []client.User{}}
	for _, user := range known.Live(registry.User) {
		doc.Users = append(doc.Users, userDocument(known, user.Name))
	}
	return respondNoStore(w, doc)
}

// changeUser applies edit to the user named in the path and responds with the updated user.
func (s *Server) changeUser(
	w http.ResponseWriter, r *http.Request, edit func(c *registry.Change, user string),
) *problem {
	name := pathParam(r, "user")
	propagation, p := s.changeResult(s.opts.Guard.Change(r.Context(), func(c *registry.Change) { edit(c, name) }))
	if p != nil {
		return p
	}

	doc := userDocument(s.opts.Guard.Registry(), name)
	doc.Propagation = propagation
	return respondNoStore(w, doc)
}

func (s *Server) createUser(w http.ResponseWriter, r *http.Request) *problem {
	if _, p := readFields(w, r, nil); p != nil {
		return badBody(
			"A request to create a user must not have a body. Set the password and grants afterwards, " +
				"with /v1/users/{user}/password and /v1/users/{user}/grant.")
	}
	return s.changeUser(w, r, (*registry.Change).CreateUser)
}

func (s *Server) removeUser(w http.ResponseWriter, r *http.Request) *problem {
	return s.revoke(w, r, func(c *registry.Change) { c.RemoveUser(pathParam(r, "user")) })
}

func (s *Server) setPassword(w http.ResponseWriter, r *http.Request) *problem {
	// Users must authenticate with their current password to change it. Otherwise a stolen token or
	// session could be used to set a password.
	guard, c := s.opts.Guard, &adminRequestOf(r).Caller
	if c.Method != auth.ByPassword || c.User != pathParam(r, "user") {
		if err := guard.Check(c, client.RightAdmin, "", ""); err != nil {
			return authProblem(err)
		}
	}

	var password string
	if _, p := readFields(w, r, map[string]any{"password": &password}); p != nil {
		return badBody(`The body must be {"password": "..."}.`) // Do not return p, which may quote the password.
	}
	if len(password) < auth.MinPassword || len(password) > auth.MaxPassword {
		return badBody(fmt.Sprintf("The password must have between %d and %d bytes.",
			auth.MinPassword, auth.MaxPassword))
	}

	hash, err := guard.HashPassword(r.Context(), password)
	if err != nil {
		return rejection(kindOverloaded, opAdmin, err.Error())
	}
	if _, err := guard.Grants(c); err != nil { // An admin may have reset the password while it was being hashed.
		return authProblem(err)
	}
	return s.changeUser(w, r, func(c *registry.Change, user string) { c.SetPassword(user, hash) })
}

func (s *Server) removePassword(w http.ResponseWriter, r *http.Request) *problem {
	return s.changeUser(w, r, func(c *registry.Change, user string) { c.SetPassword(user, "") })
}

func (s *Server) changeGrants(edit func(*registry.Change, string, client.Grant)) adminHandler {
	return func(w http.ResponseWriter, r *http.Request) *problem {
		// readFields also rejects unknown fields inside a grant. Otherwise, misspelling "prefix"
		// would grant access to the whole bucket.
		var grants []client.Grant
		if _, p := readFields(w, r, map[string]any{"grants": &grants}); p != nil {
			return p
		}
		if len(grants) == 0 {
			return badBody(
				`The body must list at least one grant, as in {"grants": [{"right": "read", "bucket": ` +
					`"photos", "prefix": "2026/"}]}.`)
		}

		adminRequestOf(r).subject = fmt.Sprintf("%s %q", truncate(pathParam(r, "user")), grants)
		return s.changeUser(w, r, func(c *registry.Change, user string) {
			for _, g := range grants {
				edit(c, user, g)
			}
		})
	}
}

func tokenDocument(r registry.Record) client.Token {
	return client.Token{
		ID:      r.Name,
		User:    r.Parent.Name,
		Note:    r.Text,
		Created: timeOf(r.SetMS),
		Expires: timeOf(r.ExpiresMS),
	}
}

func (s *Server) getTokens(w http.ResponseWriter, _ *http.Request) *problem {
	tokens := s.opts.Guard.Registry().Live(registry.Token)
	doc := client.TokensDocument{Tokens: []client.Token{}}
	slices.SortStableFunc(tokens, func(a, b registry.Record) int { return cmp.Compare(a.SetMS, b.SetMS) })
	for _, token := range tokens {
		doc.Tokens = append(doc.Tokens, tokenDocument(token))
	}
	return respondNoStore(w, doc)
}

func (s *Server) createToken(w http.ResponseWriter, r *http.Request) *problem {
	const maxSeconds = int64(maxTokenLifetime / time.Second)
	var user, note string
	seconds := boundedField{
		value:   int64(defaultTokenLifetime / time.Second),
		allowed: fmt.Sprintf("an integer from 1 to %d (3650 days)", maxSeconds),
		within:  func(n int64) bool { return n >= 1 && n <= maxSeconds },
	}

	if _, p := readFields(w, r, map[string]any{"user": &user, "note": &note, "seconds": &seconds}); p != nil {
		return p
	}
	if user == "" {
		return badBody(`The field "user" is required. The token has the permissions of that user.`)
	}

	secret, token := auth.NewSecret(time.Duration(seconds.value) * time.Second)
	adminRequestOf(r).subject = fmt.Sprintf("token %s for %s", token.ID, user)
	propagation, p := s.changeResult(s.opts.Guard.Change(r.Context(), func(c *registry.Change) {
		c.AddToken(user, token, note)
	}))
	if p != nil {
		return p
	}

	doc := tokenDocument(s.opts.Guard.Registry().Get(registry.Key{Kind: registry.Token, Name: token.ID}))
	doc.Secret, doc.Propagation = secret, propagation
	return respondNoStore(w, doc)
}

func (s *Server) revokeToken(w http.ResponseWriter, r *http.Request) *problem {
	return s.revoke(w, r, func(c *registry.Change) {
		c.RevokeCredential(registry.Key{Kind: registry.Token, Name: pathParam(r, "id")})
	})
}

func (s *Server) getRevocations(w http.ResponseWriter, _ *http.Request) *problem {
	doc := client.RevocationsDocument{Revocations: []client.Revocation{}}
	for _, r := range s.opts.Guard.Registry().All(registry.Certificate) {
		doc.Revocations = append(doc.Revocations, client.Revocation{
			Fingerprint: r.Name,
			Revoked:     client.Time{Time: r.RevokedAt()},
		})
	}
	return respondNoStore(w, doc)
}

func (s *Server) revokeCertificate(w http.ResponseWriter, r *http.Request) *problem {
	fingerprint := pathParam(r, "fingerprint")
	if fingerprint == certs.Fingerprint(s.opts.Guard.Certs().Certificate()) {
		return kindPrecondition.new(
			"This certificate belongs to the node that received the request. Give the node a new certificate " +
				"first or, to cut the node off, send the request to another node. Nothing changed.")
	}

	if fingerprint == adminRequestOf(r).Credential() {
		return kindPrecondition.new(
			"This is the certificate that you are using, so you would lock yourself out. " +
				"Renew it, then revoke the old one. Nothing changed.")
	}

	return s.revoke(w, r, func(c *registry.Change) { c.RevokeCertificate(fingerprint) })
}

func (s *Server) keyring(propagation client.Propagation) client.Keyring {
	doc := client.Keyring{Keys: []client.GossipKey{}, Propagation: propagation}
	for i, key := range s.opts.Guard.Registry().GossipKeys() {
		doc.Keys = append(doc.Keys, client.GossipKey{ID: key.Name, Created: timeOf(key.SetMS), Primary: i == 0})
	}
	return doc
}

func (s *Server) getKeyring(w http.ResponseWriter, _ *http.Request) *problem {
	if s.opts.Guard.Certs() == nil {
		return securityOff()
	}
	return respondNoStore(w, s.keyring(client.Propagation{}))
}

func (s *Server) rotateKeyring(w http.ResponseWriter, r *http.Request) *problem {
	propagation, p := s.changeResult(s.opts.Guard.RotateGossipKey(r.Context()))
	if p != nil {
		return p
	}
	s.recordAction(r, "rotated the gossip key")
	return respondNoStore(w, s.keyring(propagation))
}
