package adminapi

import (
	"encoding/json"
	"errors"
	"math"
	"net/http"
	"slices"

	"starling/client/admin"
	"starling/server/backup"
	"starling/server/backup/archive"
	"starling/server/httpapi/gate"
	"starling/server/httpapi/internal/op"
	"starling/server/httpapi/internal/problem"
	"starling/server/httpapi/internal/wire"
)

// backupRoutes registers the backup routes. The backup right suffices to list backups and to
// take them. The handlers require an admin for every other kind of job.
func (s *API) backupRoutes() {
	s.get("/v1/backups", s.handler(forBackupUsers, s.backups(s.listBackups), "target"))
	s.get("/v1/backups/{id}", s.handler(forBackupUsers, s.backups(s.showBackup), "target"))
	s.get("/v1/backup-jobs", s.handler(forBackupUsers, s.backups(s.listJobs), "node"))
	s.router.Post("/v1/backup-jobs", s.handler(forBackupUsers, s.backups(s.startJob)))
	s.router.Delete("/v1/backup-jobs/{id}",
		s.handler(forBackupUsers, requireConfirm("id", s.backups(s.cancelJob)), "confirm"))
}

// backups wraps h with the checks that all backup routes share.
func (s *API) backups(h Handler) Handler {
	return func(w http.ResponseWriter, r *http.Request) *problem.Problem {
		if s.node.Cluster.View() == nil {
			return s.gate.NotReady(op.Admin)
		}
		if p := prefetchBody(r, wire.MaxFieldsBytes); p != nil { // A slow body must not hold a slot.
			return p
		}

		done, p := s.acquireFanOut()
		if p != nil {
			return p
		}
		defer done()
		return h(w, r)
	}
}

// respondBackup responds with doc, or returns the problem for err if err is not nil.
func (s *API) respondBackup(w http.ResponseWriter, doc any, err error) *problem.Problem {
	var k *problem.Kind
	switch {
	case err == nil:
		return wire.RespondNoStore(w, doc)
	case errors.Is(err, backup.ErrInvalid):
		k = problem.KindInvalid
	case errors.Is(err, backup.ErrNotFound):
		k = problem.KindNoBackup
	case errors.Is(err, archive.ErrNotAllowed):
		k = problem.KindTargetNotAllowed
	case errors.Is(err, backup.ErrTarget):
		k = problem.KindTargetUnusable
	default:
		return s.problemOf(err)
	}

	return k.New(problem.ErrorSentence(err, backup.ErrInvalid, backup.ErrNotFound))
}

func (s *API) listBackups(w http.ResponseWriter, r *http.Request) *problem.Problem {
	doc, err := s.opts.Backups.List(r.Context(), r.URL.Query().Get("target"))
	return s.respondBackup(w, doc, err)
}

func (s *API) showBackup(w http.ResponseWriter, r *http.Request) *problem.Problem {
	doc, err := s.opts.Backups.Show(r.Context(), r.URL.Query().Get("target"), pathParam(r, "id"))
	return s.respondBackup(w, doc, err)
}

func (s *API) listJobs(w http.ResponseWriter, r *http.Request) *problem.Problem {
	list := s.opts.Backups.Jobs(r.Context(), r.URL.Query().Get("node"))
	if !s.isAdmin(r) { // The status of a restore can name keys and users.
		list.Jobs = slices.DeleteFunc(list.Jobs, func(j admin.BackupJob) bool {
			return j.Request.Kind != admin.JobCreate
		})
	}
	return wire.RespondNoStore(w, list)
}

// isAdmin reports whether the caller has the admin right, without recording a rejection if not.
func (s *API) isAdmin(r *http.Request) bool {
	grants, err := s.node.Guard.Grants(&requestOf(r).Caller)
	return err == nil && grants.Allows(admin.RightAdmin, "", "")
}

// requireAdmin rejects a caller that lacks the admin right.
func (s *API) requireAdmin(r *http.Request) *problem.Problem {
	return gate.AuthProblem(s.node.Guard.Check(&requestOf(r).Caller, admin.RightAdmin, "", ""))
}

// authorizeJob checks what a job requires beyond the backup right.
func (s *API) authorizeJob(r *http.Request, q admin.BackupRequest) *problem.Problem {
	if c := &requestOf(r).Caller; q.Users && c.Method == "" && s.node.Guard.Certs() != nil {
		return s.denyAnonymous(c)
	}
	if q.Kind == admin.JobCreate {
		return nil
	}
	return s.requireAdmin(r)
}

func (s *API) startJob(w http.ResponseWriter, r *http.Request) *problem.Problem {
	var q admin.BackupRequest
	keep := wire.BoundedField{
		Allowed: "a whole number from 0 to 2147483647",
		Within:  func(n int64) bool { return n >= 0 && n <= math.MaxInt32 },
	}

	keepSeconds := keep
	_, p := wire.ReadFields(w, r, map[string]any{
		"kind": &q.Kind, "target": &q.Target, "backup": &q.Backup, "at": &q.At, "buckets": &q.Buckets, "full": &q.Full,
		"undelete": &q.Undelete, "overwrite": &q.Overwrite, "rewind": &q.Rewind,
		"keep": &keep, "keep_seconds": &keepSeconds, "dry_run": &q.DryRun,
		"users": &q.Users, "cluster": &q.Cluster, "prefix": &q.Prefix,
	})
	if p == nil {
		p = s.authorizeJob(r, q)
	}
	if p != nil {
		return p
	}

	// If the process was paused while the request sat in its socket, the client may have already
	// retried the request on another node.
	if _, err := s.opts.WaitAfterPause(r.Context()); err != nil {
		return s.respondBackup(w, nil, err)
	}

	q.Keep = keep.Value
	q.KeepSeconds = keepSeconds.Value
	job, err := s.opts.Backups.Start(r.Context(), q)
	if err == nil {
		if !q.DryRun {
			s.recordAction(r, "started a backup job: %s", q.Kind)
		}
		// Only the audit log gets the full request, because it contains bucket names.
		request, _ := json.Marshal(job.Request)
		requestOf(r).subject = "started the job " + job.ID + " " + string(request)
	}

	return s.respondBackup(w, job, err)
}

func (s *API) cancelJob(w http.ResponseWriter, r *http.Request) *problem.Problem {
	id := pathParam(r, "id")
	// The backup right covers canceling a manual backup, which the command does on Ctrl-C.
	isManualBackup := func(j admin.BackupJob) bool {
		return j.ID == id && j.Request.Kind == admin.JobCreate && !j.Scheduled
	}
	if !s.isAdmin(r) && !slices.ContainsFunc(s.opts.Backups.Jobs(r.Context(), "").Jobs, isManualBackup) {
		if p := s.requireAdmin(r); p != nil {
			return p
		}
	}

	job, err := s.opts.Backups.Cancel(r.Context(), id)
	if err == nil {
		s.recordAction(r, "canceled the backup job %s", job.ID)
	}
	return s.respondBackup(w, job, err)
}
