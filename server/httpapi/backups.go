package httpapi

import (
	"encoding/json"
	"errors"
	"math"
	"net/http"
	"slices"

	"starling/client"
	"starling/server/backup"
	"starling/server/backup/archive"
)

var (
	kindNoBackup         = &problemKind{404, "backup-not-found", "Backup or job not found", false}
	kindTargetNotAllowed = &problemKind{409, "target-not-allowed", "The target is not listed in backup_targets", false}
	kindTargetUnusable   = &problemKind{409, "target-unusable", "The target cannot be used", true}
)

// backupRoutes registers the backup routes. The backup right suffices to list backups and to
// take them. The handlers require an admin for every other kind of job.
func (s *Server) backupRoutes() {
	s.get("/v1/backups", s.admin(forBackupUsers, s.backups(s.listBackups), "target"))
	s.get("/v1/backups/{id}", s.admin(forBackupUsers, s.backups(s.showBackup), "target"))
	s.get("/v1/backup-jobs", s.admin(forBackupUsers, s.backups(s.listJobs), "node"))
	s.router.Post("/v1/backup-jobs", s.admin(forBackupUsers, s.backups(s.startJob)))
	s.router.Delete("/v1/backup-jobs/{id}",
		s.admin(forBackupUsers, requireConfirm("id", s.backups(s.cancelJob)), "confirm"))
}

// backups wraps h with the checks that all backup routes share.
func (s *Server) backups(h adminHandler) adminHandler {
	return func(w http.ResponseWriter, r *http.Request) *problem {
		if s.opts.Cluster.View() == nil {
			return s.notReady(opAdmin)
		}
		if p := prefetchBody(r, maxFieldsBytes); p != nil { // A slow body must not hold a slot.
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
func (s *Server) respondBackup(w http.ResponseWriter, doc any, err error) *problem {
	var k *problemKind
	switch {
	case err == nil:
		return respondNoStore(w, doc)
	case errors.Is(err, backup.ErrInvalid):
		k = kindInvalid
	case errors.Is(err, backup.ErrNotFound):
		k = kindNoBackup
	case errors.Is(err, archive.ErrNotAllowed):
		k = kindTargetNotAllowed
	case errors.Is(err, backup.ErrTarget):
		k = kindTargetUnusable
	default:
		return s.problemOf(err, false, s.opts.Cluster.Map())
	}

	return k.new(errorSentence(err, backup.ErrInvalid, backup.ErrNotFound))
}

func (s *Server) listBackups(w http.ResponseWriter, r *http.Request) *problem {
	doc, err := s.opts.Backups.List(r.Context(), r.URL.Query().Get("target"))
	return s.respondBackup(w, doc, err)
}

func (s *Server) showBackup(w http.ResponseWriter, r *http.Request) *problem {
	doc, err := s.opts.Backups.Show(r.Context(), r.URL.Query().Get("target"), pathParam(r, "id"))
	return s.respondBackup(w, doc, err)
}

func (s *Server) listJobs(w http.ResponseWriter, r *http.Request) *problem {
	list := s.opts.Backups.Jobs(r.Context(), r.URL.Query().Get("node"))
	if !s.isAdmin(r) { // The status of a restore can name keys and users.
		list.Jobs = slices.DeleteFunc(list.Jobs, func(j client.BackupJob) bool {
			return j.Request.Kind != client.JobCreate
		})
	}
	return respondNoStore(w, list)
}

// isAdmin reports whether the caller has the admin right, without recording a rejection if not.
func (s *Server) isAdmin(r *http.Request) bool {
	grants, err := s.opts.Guard.Grants(&adminRequestOf(r).Caller)
	return err == nil && grants.Allows(client.RightAdmin, "", "")
}

// requireAdmin rejects a caller that lacks the admin right.
func (s *Server) requireAdmin(r *http.Request) *problem {
	return authProblem(s.opts.Guard.Check(&adminRequestOf(r).Caller, client.RightAdmin, "", ""))
}

// authorizeJob checks what a job requires beyond the backup right.
func (s *Server) authorizeJob(r *http.Request, q client.BackupRequest) *problem {
	if c := &adminRequestOf(r).Caller; q.Users && c.Method == "" && s.opts.Guard.Certs() != nil {
		return s.denyAnonymous(c)
	}
	if q.Kind == client.JobCreate {
		return nil
	}
	return s.requireAdmin(r)
}

func (s *Server) startJob(w http.ResponseWriter, r *http.Request) *problem {
	var q client.BackupRequest
	keep := boundedField{
		allowed: "a whole number from 0 to 2147483647",
		within:  func(n int64) bool { return n >= 0 && n <= math.MaxInt32 },
	}

	keepSeconds := keep
	_, p := readFields(w, r, map[string]any{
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

	q.Keep = keep.value
	q.KeepSeconds = keepSeconds.value
	job, err := s.opts.Backups.Start(r.Context(), q)
	if err == nil {
		if !q.DryRun {
			s.recordAction(r, "started a backup job: %s", q.Kind)
		}
		// Only the audit log gets the full request, because it contains bucket names.
		request, _ := json.Marshal(job.Request)
		adminRequestOf(r).subject = "started the job " + job.ID + " " + string(request)
	}

	return s.respondBackup(w, job, err)
}

func (s *Server) cancelJob(w http.ResponseWriter, r *http.Request) *problem {
	id := pathParam(r, "id")
	// The backup right covers canceling a manual backup, which the command does on Ctrl-C.
	isManualBackup := func(j client.BackupJob) bool {
		return j.ID == id && j.Request.Kind == client.JobCreate && !j.Scheduled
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
