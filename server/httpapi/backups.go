package httpapi

import (
	"encoding/json"
	"errors"
	"math"
	"net/http"

	"starling/client"
	"starling/server/backup"
	"starling/server/backup/archive"
)

var (
	kindNoBackup       = kind{404, "backup-not-found", "There is no such backup or job", false}
	kindTargetRefused  = kind{409, "target-not-allowed", "The target is not among backup_targets", false}
	kindTargetUnusable = kind{409, "target-unusable", "The target cannot be used", true}
)

// backupRoutes are all for admins: they show every bucket, and reach beyond the cluster.
func (s *Server) backupRoutes() {
	s.get("/v1/backups", s.admin(forAdmins, withTarget(s.backups(s.listBackups)), "target"))
	s.get("/v1/backups/{id}", s.admin(forAdmins, withTarget(s.backups(s.showBackup)), "target"))
	s.get("/v1/backup-jobs", s.admin(forAdmins, s.backups(s.listJobs), "node"))
	s.router.Post("/v1/backup-jobs", s.admin(forAdmins, s.backups(s.startJob)))
	s.router.Delete("/v1/backup-jobs/{id}", s.admin(forAdmins, confirmed("id", s.backups(s.cancelJob)), "confirm"))
}

func withTarget(h adminHandler) adminHandler {
	return func(w http.ResponseWriter, r *http.Request) *problem {
		if r.URL.Query().Get("target") == "" {
			return badParameter("target", "The parameter target is missing: a directory of this node, or s3://BUCKET/PREFIX.")
		}
		return h(w, r)
	}
}

// backups wraps what these routes have in common.
func (s *Server) backups(h adminHandler) adminHandler {
	return func(w http.ResponseWriter, r *http.Request) *problem {
		switch {
		case crossOrigin.Check(r) != nil:
			return &problem{kind: &kindOrigin, detail: "A page of another origin must not start or cancel jobs. Nothing changed."}
		case s.opts.Cluster.View() == nil:
			return s.notReady(opAdmin)
		case s.opts.Backups == nil:
			return notOffered()
		}
		done, p := s.diagnose()
		if p != nil {
			return p
		}
		defer done()
		return h(w, r)
	}
}

// answerBackup sends a document, or says why there is none.
func (s *Server) answerBackup(w http.ResponseWriter, doc any, err error) *problem {
	var k *kind
	switch {
	case err == nil:
		return answerFresh(w, doc)
	case errors.Is(err, backup.ErrInvalid):
		k = &kindInvalid
	case errors.Is(err, backup.ErrNotFound):
		k = &kindNoBackup
	case errors.Is(err, archive.ErrNotAllowed):
		k = &kindTargetRefused
	case errors.Is(err, backup.ErrTarget):
		k = &kindTargetUnusable
	default:
		return s.problemOf(err, false, s.opts.Cluster.Map())
	}
	return &problem{kind: k, detail: "Nothing was done: " + plainTextWithin(err, maxFieldsBytes) + "."}
}

func (s *Server) listBackups(w http.ResponseWriter, r *http.Request) *problem {
	doc, err := s.opts.Backups.List(r.Context(), r.URL.Query().Get("target"))
	return s.answerBackup(w, doc, err)
}

func (s *Server) showBackup(w http.ResponseWriter, r *http.Request) *problem {
	doc, err := s.opts.Backups.Show(r.Context(), r.URL.Query().Get("target"), pathParam(r, "id"))
	return s.answerBackup(w, doc, err)
}

func (s *Server) listJobs(w http.ResponseWriter, r *http.Request) *problem {
	return answerFresh(w, s.opts.Backups.Jobs(r.Context(), r.URL.Query().Get("node")))
}

func (s *Server) startJob(w http.ResponseWriter, r *http.Request) *problem {
	var q client.BackupRequest
	keep := boundedField{allowed: "a whole number from 0 to 2147483647", within: func(n int64) bool { return n >= 0 && n <= math.MaxInt32 }}
	keepSeconds := keep
	_, p := readFields(w, r, map[string]any{
		"kind": &q.Kind, "target": &q.Target, "backup": &q.Backup, "at": &q.At, "buckets": &q.Buckets, "full": &q.Full,
		"undelete": &q.Undelete, "overwrite": &q.Overwrite, "rewind": &q.Rewind, "keep": &keep, "keep_seconds": &keepSeconds, "dry_run": &q.DryRun,
	})
	if p != nil {
		return p
	}
	// A request that lay in the socket of a stopped process has been made elsewhere since.
	if _, err := s.opts.Awake(r.Context()); err != nil {
		return s.answerBackup(w, nil, err)
	}
	q.Keep, q.KeepSeconds = keep.value, keepSeconds.value
	job, err := s.opts.Backups.Start(r.Context(), q)
	if err == nil {
		if !q.DryRun {
			s.acted(r, "started a backup job: %s", q.Kind)
		}
		request, _ := json.Marshal(q) // for the audit log alone, since it names buckets
		visitOf(r).subject = "started the job " + job.ID + " " + string(request)
	}
	return s.answerBackup(w, job, err)
}

func (s *Server) cancelJob(w http.ResponseWriter, r *http.Request) *problem {
	job, err := s.opts.Backups.Cancel(r.Context(), pathParam(r, "id"))
	if err == nil {
		s.acted(r, "canceled the backup job %s", job.ID)
	}
	return s.answerBackup(w, job, err)
}
