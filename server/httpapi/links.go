package httpapi

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"starling/client"
	"starling/internal/rpc"
	"starling/server/link"
	"starling/store/bucket"
)

// Problem kinds of links between clusters.
var (
	kindNoLink          = &problemKind{404, "link-not-found", "The bucket has no link", false}
	kindLinkConflict    = &problemKind{409, "link-conflict", "The link cannot be changed in this way", false}
	kindLinkPaused      = &problemKind{409, "link-paused", "The link is paused", true}
	kindLinkUnavailable = &problemKind{503, "link-unavailable", "A site of the link is unavailable", true}
)

// linkErrors maps the errors of package link to problems. Their text becomes the detail.
var linkErrors = []struct {
	err  error
	kind *problemKind
}{
	{link.ErrInvalid, kindInvalid},
	{link.ErrNotFound, kindNoLink},
	{link.ErrConflict, kindLinkConflict},
	{link.ErrPaused, kindLinkPaused},
	{link.ErrUnreachable, kindLinkUnavailable},
}

const (
	linkRoute = "/v1/links/{bucket}"
	peerRoute = linkRoute + "/peer/{operation}"
	// maxLinkFieldsBytes limits the body of a request that may contain an invitation.
	maxLinkFieldsBytes = 64 << 10
)

func (s *Server) linkRoutes() {
	s.get("/v1/links", s.admin(forOperators, s.getLinks))
	s.router.Post(linkRoute+"/invite",
		s.admin(forLinkingAdmins, s.changeLink("/invite", "issued an invitation to link", s.inviteLink)))
	s.router.Post(linkRoute+"/accept", s.admin(forLinkingAdmins, s.changeLink("/accept", "linked", s.acceptLink)))
	s.router.Post(linkRoute+"/pause",
		s.admin(forAdmins, s.changeLink("/pause", "paused the link of", s.pauseLink(true))))
	s.router.Post(linkRoute+"/resume",
		s.admin(forAdmins, s.changeLink("/resume", "resumed the link of", s.pauseLink(false))))
	s.router.Post(linkRoute+"/verify", s.admin(forAdmins, s.verifyLink))
	s.router.Delete(linkRoute,
		s.admin(forAdmins, requireConfirm("bucket", s.changeLink("", "removed the link of", s.removeLink)), "confirm"))
	s.router.Post(peerRoute, s.servePeer)
}

// checkCanManageLinks returns a problem if this node cannot manage links now.
func (s *Server) checkCanManageLinks() *problem {
	if s.opts.Cluster.View() == nil {
		return s.notReady(opAdmin)
	}
	return nil
}

func (s *Server) getLinks(w http.ResponseWriter, r *http.Request) *problem {
	if p := s.checkCanManageLinks(); p != nil {
		return p
	}

	done, p := s.acquireFanOut()
	if p != nil {
		return p
	}
	defer done()
	return respondNoStore(w, client.LinksDocument{Links: s.redactLinks(r, s.opts.Links.List(r.Context()))})
}

// redactLinks removes the names of buckets and keys from links, unless the caller is an admin.
func (s *Server) redactLinks(r *http.Request, links []client.Link) []client.Link {
	if !s.isAdmin(r) {
		for i := range links {
			links[i].Bucket, links[i].Error = "", ""
		}
	}
	return links
}

func (s *Server) verifyLink(w http.ResponseWriter, r *http.Request) *problem {
	var cursor string
	name, p := parseBucketPath(r.URL, "/v1/links/", "/verify")
	if p == nil {
		p = s.checkCanManageLinks()
	}
	if p == nil {
		p = s.readLinkFields(w, r, map[string]any{"cursor": &cursor})
	}
	if p != nil {
		return p
	}

	ctx, cancel := context.WithTimeout(r.Context(), client.VerifyTimeout)
	defer cancel()
	defer context.AfterFunc(s.streams, cancel)()

	v, err := s.opts.Links.Verify(ctx, name, cursor)
	if err != nil {
		return s.peerProblem(r, err)
	}

	doc := client.LinkVerification{
		Cursor:              v.Cursor,
		ComparedKeys:        v.ComparedKeys,
		Differences:         []client.LinkDifference{},
		DifferingProperties: v.DifferingProperties,
	}

	for _, key := range v.Lacking {
		doc.Differences = append(doc.Differences, client.LinkDifference{
			KeyName: keyName(name, key),
			AtPeer:  v.IsAtPeer,
			Delayed: v.IsDelayed,
		})
	}

	return respondNoStore(w, doc)
}

// A linkChange reads the body of a request, and changes the link of the named bucket. It returns
// the document to respond with, or nil for status 204.
type linkChange func(ctx context.Context, w http.ResponseWriter, r *http.Request, name string) (any, *problem)

// changeLink returns the handler for the route linkRoute+suffix. verb describes the change in the
// event log. The change continues even if the client disconnects.
func (s *Server) changeLink(suffix, verb string, change linkChange) adminHandler {
	return func(w http.ResponseWriter, r *http.Request) *problem {
		name, p := parseBucketPath(r.URL, "/v1/links/", suffix)
		if p == nil {
			p = s.checkCanManageLinks()
		}
		if p == nil { // A slow body must not hold a slot for a fan-out.
			p = prefetchBody(r, maxLinkFieldsBytes)
		}
		if p != nil {
			return p
		}

		done, p := s.acquireFanOut()
		if p != nil {
			return p
		}
		defer done()

		if _, err := s.opts.WaitAfterPause(r.Context()); err != nil {
			return s.linkProblem(err)
		}

		ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), client.LinkTimeout-2*changeTimeout)
		defer cancel()

		doc, p := change(ctx, w, r, name)
		if p != nil {
			return p
		}

		s.opts.Logger.Info(verb+" a bucket", "bucket", name, "from", r.RemoteAddr)
		s.recordBucketAction(r, verb, name)
		if doc != nil {
			return respondNoStore(w, doc)
		}

		w.Header()["Cache-Control"] = noStore
		w.WriteHeader(http.StatusNoContent)
		return nil
	}
}

// readLinkFields is like readFields for a body that may exceed the part that [Server.authorize] has
// read. It therefore checks the caller's right again.
func (s *Server) readLinkFields(w http.ResponseWriter, r *http.Request, fields map[string]any) *problem {
	if _, p := readFieldsWithin(w, r, maxLinkFieldsBytes, fields); p != nil {
		return p
	}
	return s.requireAdmin(r)
}

func (s *Server) inviteLink(ctx context.Context, w http.ResponseWriter, r *http.Request, name string) (any, *problem) {
	var o client.InviteOptions
	if p := s.readLinkFields(w, r, map[string]any{"urls": &o.URLs, "renew": &o.Renew}); p != nil {
		return nil, p
	}
	invitation, err := s.opts.Links.Invite(ctx, name, o.URLs, o.Renew)
	return client.InvitationDocument{Invitation: invitation}, s.linkProblem(err)
}

func (s *Server) acceptLink(ctx context.Context, w http.ResponseWriter, r *http.Request, name string) (any, *problem) {
	var invitation string
	var urls []string
	if p := s.readLinkFields(w, r, map[string]any{"invitation": &invitation, "urls": &urls}); p != nil {
		return nil, p
	}
	doc, err := s.opts.Links.Accept(ctx, name, invitation, urls)
	return doc, s.linkProblem(err)
}

func (s *Server) pauseLink(paused bool) linkChange {
	return func(ctx context.Context, w http.ResponseWriter, r *http.Request, name string) (any, *problem) {
		if _, p := readFields(w, r, nil); p != nil {
			return nil, p
		}
		doc, err := s.opts.Links.SetPaused(ctx, name, paused)
		if err != nil && doc.State == client.LinkPaused { // An unconfirmed pause is kept.
			s.recordBucketAction(r, "paused the link of", name)
		}
		return doc, s.linkProblem(err)
	}
}

func (s *Server) removeLink(ctx context.Context, _ http.ResponseWriter, r *http.Request, name string) (any, *problem) {
	if r.ContentLength != 0 {
		return nil, badBody("A DELETE request must not have a body.")
	}
	return nil, s.linkProblem(s.opts.Links.Remove(ctx, name))
}

// linkProblem converts the error of an administrator's change to a problem. It returns nil if err
// is nil.
func (s *Server) linkProblem(err error) *problem {
	if p := explainedLinkProblem(err); p != nil || err == nil {
		return p
	}
	return s.changeProblem(err, "GET /v1/links to check.")
}

// explainedLinkProblem returns the problem for one of linkErrors, and nil for any other error.
func explainedLinkProblem(err error) *problem {
	for _, row := range linkErrors {
		if errors.Is(err, row.err) {
			return &problem{
				kind:   row.kind,
				detail: errorSentence(err, link.ErrInvalid, link.ErrNotFound, link.ErrConflict),
			}
		}
	}

	return nil
}

// servePeer handles a request of the other site of a link. Only the link's own credential is
// accepted, at every security level. The requests are too frequent for the audit log, unless they
// are rejected.
func (s *Server) servePeer(w http.ResponseWriter, r *http.Request) {
	rec := &recorder{ResponseWriter: w}
	s.start(rec, r)
	defer s.finish(rec, r)
	defer s.handlePanic(rec, r)

	r = withAdminRequest(rec, r)
	req := link.Request{
		Bucket:        pathParam(r, "bucket"),
		Operation:     pathParam(r, "operation"),
		Authorization: r.Header.Get("Authorization"),
		Body:          r.Body,
		BodyBytes:     r.ContentLength,
	}

	p := s.authenticatePeer(rec, r, req)
	if p != nil {
		s.limitAnonymous(rec, r)
	} else {
		rec.client.Tenant = req.Tenant()
		p = s.explainEviction(rec, opAdmin, s.respondToPeer(rec, r, req))
	}

	if p != nil {
		rejectAdmin(rec, r, p)
	}
}

// hasLinkCredential reports whether r claims to be a request of the other site of a link.
func hasLinkCredential(r *http.Request) bool {
	return r.Pattern == peerRoute && strings.HasPrefix(r.Header.Get("Authorization"), "Link ")
}

func (s *Server) authenticatePeer(w http.ResponseWriter, r *http.Request, req link.Request) *problem {
	if p := s.checkTransport(r, &adminRequestOf(r).Caller); p != nil {
		return p
	}

	err := link.ErrRejected
	if bucket.ValidName(req.Bucket) && hasLinkCredential(r) {
		_, err = s.opts.Links.Authenticate(req)
	}

	s.recordAuthResult(w, r, "", err == nil)
	return s.peerProblem(r, err)
}

func (s *Server) respondToPeer(w *recorder, r *http.Request, req link.Request) *problem {
	if p := checkParams(r.URL.RawQuery, nil, false); p != nil {
		return p
	}

	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(s.streams, cancel)()

	var out *eventWriter
	stop := func() bool { return false }
	err := s.opts.Links.Serve(ctx, req, func(b []byte) error {
		if out == nil {
			out = newStreamWriter(w, http.NewResponseController(w), defaultContentType)
			stop = context.AfterFunc(s.streams, out.shortenDeadline)
		}
		out.buf.Write(b)
		return out.flush()
	})

	stop()
	if out != nil {
		out.close()
		return nil
	}
	return s.peerProblem(r, err)
}

// peerProblem converts the error of a verification, or of another site's request, to a problem. It
// returns nil if err is nil.
func (s *Server) peerProblem(r *http.Request, err error) *problem {
	switch p := explainedLinkProblem(err); {
	case errors.Is(err, link.ErrRejected):
		return s.deny(&adminRequestOf(r).Caller, kindUnauthenticated, "no valid link credential",
			"Only the other site of a bucket's link may use this route.")
	case p != nil || err == nil:
		return p
	case errors.Is(err, rpc.ErrNotReady):
		return kindNotReady.new("This node is starting or stopping.")
	}

	return kindLinkUnavailable.new(replaceNodeIDs(s.opts.Cluster.Map(), errorSentence(err)))
}
