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
)

// Line is one line of the audit log.
type Line struct {
	Time client.Time `json:"time"`
	Node string      `json:"node"`
	// Outcome is done, failed, refused or omitted.
	Outcome string `json:"outcome"`
	// User is who asked or, with a wrong password, claimed to.
	User   string `json:"user,omitempty"`
	Method Method `json:"method,omitempty"`
	// Credential is the ID of a token or session, or the fingerprint of a certificate.
	Credential string `json:"credential,omitempty"`
	From       string `json:"from,omitempty"`
	Action     string `json:"action,omitempty"`
	// Subject is what an administrative action was about.
	Subject string `json:"subject,omitempty"`
	Reason  string `json:"reason,omitempty"`
	// Count is the number of lines that an omitted line stands for.
	Count uint64 `json:"count,omitempty"`
}

// Stdout is the path that stands for standard output.
const Stdout = "-"

const (
	// maxTextBytes bounds each part of a line that a caller has a say in, and maxSubjectBytes
	// the subject of what was done.
	maxTextBytes    = 256
	maxSubjectBytes = 8 << 10
	// writeWait is how long a request waits for its line.
	writeWait = time.Second
)

var errBlocked = errors.New("a write does not return: nobody reads the log, or its disk hangs")

// Audit writes the audit log. It is safe for concurrent use, and a nil Audit writes nothing.
//
// Anybody can cause a refusal, and any user a failed action, so in a flood these are counted
// instead of written. What an admin or an operator has done is always written. A log that fails or
// blocks stops nothing, least of all a revocation: the line goes to the node's log instead, and
// [Audit.Err] says so.
type Audit struct {
	path, node        string
	log               *slog.Logger
	bySource, overall *limiter
	omitted           atomic.Uint64
	failure           atomic.Pointer[error]

	turn chan struct{} // a lock for the rest, which can be waited for with a timeout
	file *os.File
	torn bool // the last write ended within a line
}

// OpenAudit appends to the file at path, or writes to [Stdout]. For an empty path it returns nil.
func OpenAudit(path, node string, log *slog.Logger) (*Audit, error) {
	if path == "" {
		return nil, nil
	}
	a := &Audit{
		path: path, node: node, log: log, file: os.Stdout, turn: make(chan struct{}, 1),
		bySource: newLimiter(1000, 100*time.Millisecond), overall: newLimiter(10000, 10*time.Millisecond),
	}
	return a, a.Reopen()
}

// Reopen continues in a new file after the old one was moved away. After an error the old one stays in use.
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

// Close writes what is outstanding and closes the file.
func (a *Audit) Close() error {
	if a == nil {
		return nil
	}
	a.flush()
	return a.swap(nil)
}

func (a *Audit) swap(next *os.File) error {
	select {
	case a.turn <- struct{}{}:
		defer func() { <-a.turn }()
	case <-time.After(writeWait):
		_ = next.Close() // nothing was written to it, and it may be nil
		return fmt.Errorf("audit_log: %w", errBlocked)
	}
	old := a.file
	if a.file = next; old == os.Stdout || old == nil {
		return nil
	}
	return old.Close()
}

// Err is why the last line could not be written.
func (a *Audit) Err() error {
	if a == nil || a.failure.Load() == nil {
		return nil
	}
	return *a.failure.Load()
}

func (a *Audit) refused(c *Caller, reason string) {
	switch {
	case a == nil:
	case a.bySource.take(source(c.From)) && a.overall.take(""):
		a.write(c, Line{Outcome: "refused", Reason: reason})
	default:
		a.omitted.Add(1)
	}
}

func (a *Audit) acted(c *Caller, subject, failure string, always bool) {
	switch {
	case a == nil:
	case !always && !a.bySource.take("action of "+cmp.Or(c.User, source(c.From))):
		a.omitted.Add(1)
	case failure == "":
		a.write(c, Line{Outcome: "done", Subject: subject})
	default:
		a.write(c, Line{Outcome: "failed", Subject: scrub(subject, maxTextBytes), Reason: failure})
	}
}

// flush writes how many lines were omitted since it was last called.
func (a *Audit) flush() {
	if a == nil {
		return
	}
	if n := a.omitted.Swap(0); n > 0 {
		a.write(&Caller{}, Line{Outcome: "omitted", Reason: "too many lines", Count: n})
	}
}

func (a *Audit) write(c *Caller, l Line) {
	l.Time, l.Node = client.Time{Time: time.Now()}, a.node
	l.User, l.Method, l.Credential, l.From = scrub(c.User, maxTextBytes), c.Method, c.Credential(), c.From
	l.Action, l.Subject, l.Reason = scrub(c.Action, maxTextBytes), scrub(l.Subject, maxSubjectBytes), scrub(l.Reason, maxTextBytes)
	var line strings.Builder
	encoder := json.NewEncoder(&line)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(l) // strings and numbers cannot fail
	err := a.append(line.String())
	if a.failure.Store(&err); err != nil {
		a.log.Error("the audit log cannot be written", "err", err, "line", strings.TrimSpace(line.String()))
	}
}

// append writes a line. A write to a file cannot be interrupted, so one that blocks is left
// behind with the turn, and until it returns no other line waits.
func (a *Audit) append(line string) error {
	if len(a.turn) > 0 && a.Err() == errBlocked {
		return errBlocked
	}
	timeout, done := time.After(writeWait), make(chan error, 1)
	select {
	case a.turn <- struct{}{}:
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
		<-a.turn
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-timeout:
		return errBlocked
	}
}

// scrub bounds a text, and takes out any token that was pasted in the wrong place.
func scrub(text string, limit int) string {
	if strings.Contains(text, client.TokenPrefix) {
		text = tokenShape.ReplaceAllString(text, "[token]")
	}
	return text[:min(len(text), limit)]
}
