package auth

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"starling/client"
	"starling/client/admin"
)

// Line is one line of the audit log.
type Line struct {
	Time client.Time `json:"time"`
	Node string      `json:"node"`
	// Outcome is "done", "failed", "refused" or "omitted".
	Outcome string `json:"outcome"`
	// User is the caller. If the password was wrong, it is the name that the caller claimed.
	User   string `json:"user,omitempty"`
	Method Method `json:"method,omitempty"`
	// Credential is the ID of a token or session, or the fingerprint of a certificate.
	Credential string `json:"credential,omitempty"`
	From       string `json:"from,omitempty"`
	Action     string `json:"action,omitempty"`
	// Subject is the object of an administrative action.
	Subject string `json:"subject,omitempty"`
	Reason  string `json:"reason,omitempty"`
	// Count is the number of dropped lines, if Outcome is "omitted".
	Count uint64 `json:"count,omitempty"`
}

// Stdout is the audit log path that selects standard output.
const Stdout = "-"

const (
	// maxTextBytes limits each field that a caller can influence. maxSubjectBytes limits the
	// subject of a successful action.
	maxTextBytes    = 256
	maxSubjectBytes = 8 << 10
	// writeTimeout is how long a request waits for its audit line to be written.
	writeTimeout = time.Second
)

var errBlocked = errors.New("write is blocked: the log's reader has stalled or its disk is hung")

// Audit writes the audit log. It is safe for concurrent use. A nil *Audit discards all lines.
//
// Any client can cause a rejection, and any user can cause a failed action, so these lines are rate
// limited and the excess is only counted. Successful actions of admins and operators are always
// written.
//
// A failed or blocked audit log never prevents an operation, since that could block a revocation.
// The line is written to the node's log instead, and [Audit.Err] reports the failure.
type Audit struct {
	path, node        string
	log               *slog.Logger
	bySource, overall *limiter
	omitted           atomic.Uint64
	failure           atomic.Pointer[error]

	// Guards the fields below. It is a channel so that acquiring it can time out.
	lock chan struct{}
	file *os.File
	torn bool // The last write ended in the middle of a line.
}

// OpenAudit opens the file at path for appending, or uses standard output if path is [Stdout]. It
// returns nil if path is empty.
func OpenAudit(path, node string, log *slog.Logger) (*Audit, error) {
	if path == "" {
		return nil, nil
	}

	a := &Audit{
		path:     path,
		node:     node,
		log:      log,
		file:     os.Stdout,
		lock:     make(chan struct{}, 1),
		bySource: newLimiter(1000, 100*time.Millisecond),
		overall:  newLimiter(10000, 10*time.Millisecond),
	}

	return a, a.Reopen()
}

// Reopen reopens the log file after it has been rotated. If that fails, the old file stays in use.
func (a *Audit) Reopen() error {
	if a == nil || a.path == Stdout {
		return nil
	}

	f, err := os.OpenFile(a.path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("audit_log: %w", err)
	}
	return a.swap(f)
}

// Close records any outstanding count of omitted lines and closes the file.
func (a *Audit) Close() error {
	if a == nil {
		return nil
	}
	a.flush()
	return a.swap(nil)
}

func (a *Audit) swap(next *os.File) error {
	select {
	case a.lock <- struct{}{}:
		defer func() { <-a.lock }()
	case <-time.After(writeTimeout):
		_ = next.Close() // The error is irrelevant: next is unused and may be nil.
		return fmt.Errorf("audit_log: %w", errBlocked)
	}

	old := a.file
	a.file = next
	if old == os.Stdout || old == nil {
		return nil
	}
	return old.Close()
}

// Err returns the error from writing the last line, or nil if that write succeeded.
func (a *Audit) Err() error {
	if a == nil || a.failure.Load() == nil {
		return nil
	}
	return *a.failure.Load()
}

func (a *Audit) recordRejection(c *Caller, reason string) {
	switch {
	case a == nil:
	case a.bySource.take(sourceKey(c.From)) && a.overall.take(""):
		a.write(c, Line{Outcome: "refused", Reason: reason})
	default:
		a.omitted.Add(1)
	}
}

func (a *Audit) recordAction(c *Caller, subject, failure string, force bool) {
	switch {
	case a == nil:
	case !force && !a.bySource.take("action of "+cmp.Or(c.User, sourceKey(c.From))):
		a.omitted.Add(1)
	case failure == "":
		a.write(c, Line{Outcome: "done", Subject: subject})
	default:
		a.write(c, Line{Outcome: "failed", Subject: sanitize(subject, maxTextBytes), Reason: failure})
	}
}

// flush records the number of lines that were omitted since the last call.
func (a *Audit) flush() {
	if a == nil {
		return
	}
	if n := a.omitted.Swap(0); n > 0 {
		a.write(&Caller{}, Line{Outcome: "omitted", Reason: "too many lines", Count: n})
	}
}

func (a *Audit) write(c *Caller, l Line) {
	l.Time = client.Time{Time: time.Now()}
	l.Node = a.node
	l.User = sanitize(c.User, maxTextBytes)
	l.Method = c.Method
	l.Credential = c.Credential()
	l.From = c.From
	l.Action = sanitize(c.Action, maxTextBytes)
	l.Subject = sanitize(l.Subject, maxSubjectBytes)
	l.Reason = sanitize(l.Reason, maxTextBytes)

	var line strings.Builder
	encoder := json.NewEncoder(&line)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(l) // Encoding strings and numbers cannot fail.

	err := a.append(line.String())
	a.failure.Store(&err)
	if err != nil {
		a.log.Error("failed to write audit log", "err", err, "line", strings.TrimSpace(line.String()))
	}
}

// append writes a line, waiting at most writeTimeout. File writes cannot be interrupted, so a
// blocked write continues in the background and keeps the lock. Until it returns, later lines fail
// immediately.
func (a *Audit) append(line string) error {
	if len(a.lock) > 0 && a.Err() == errBlocked {
		return errBlocked
	}

	timeout := time.After(writeTimeout)
	done := make(chan error, 1)
	select {
	case a.lock <- struct{}{}:
	case <-timeout:
		return errBlocked
	}

	go func() {
		if a.torn {
			line = "\n" + line
		}
		n, err := io.WriteString(a.file, line)
		if n > 0 {
			a.torn = line[n-1] != '\n'
		}
		<-a.lock
		done <- err
	}()

	select {
	case err := <-done:
		return err
	case <-timeout:
		return errBlocked
	}
}

// sanitize redacts any token that was pasted into text by mistake, and truncates the result to
// limit bytes.
func sanitize(text string, limit int) string {
	if strings.Contains(text, admin.TokenPrefix) {
		text = tokenPattern.ReplaceAllString(text, "[token]")
	}
	return text[:min(len(text), limit)]
}
