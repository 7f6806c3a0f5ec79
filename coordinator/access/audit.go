package access

import (
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"sync"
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
	// Count is the number of refusals that an omitted line stands for.
	Count uint64 `json:"count,omitempty"`
}

// Stdout is the path that stands for standard output.
const Stdout = "-"

// maxTextBytes bounds each part of a line that a caller has a say in.
const maxTextBytes = 8 << 10

// Audit writes the audit log. It is safe for concurrent use, and a nil Audit writes nothing.
//
// Anybody can cause a refusal, so in a flood these are counted instead of written. An
// administrative action is always written. A log that cannot be written stops nothing, least of
// all a revocation: the line goes to the node's log instead, and [Audit.Err] says so.
type Audit struct {
	path, node        string
	log               *slog.Logger
	bySource, overall *limiter
	omitted           atomic.Uint64
	failure           atomic.Pointer[error]

	mu   sync.Mutex
	file *os.File
	torn bool // the last write ended within a line
}

// OpenAudit appends to the file at path, or writes to [Stdout]. For an empty path it returns nil.
func OpenAudit(path, node string, log *slog.Logger) (*Audit, error) {
	if path == "" {
		return nil, nil
	}
	a := &Audit{
		path: path, node: node, log: log, file: os.Stdout,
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
	a.mu.Lock()
	defer a.mu.Unlock()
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

func (a *Audit) acted(c *Caller, subject, failure string) {
	switch {
	case a == nil:
	case failure == "":
		a.write(c, Line{Outcome: "done", Subject: subject})
	default:
		a.write(c, Line{Outcome: "failed", Subject: subject, Reason: failure})
	}
}

// flush writes how many refusals were omitted since it was last called.
func (a *Audit) flush() {
	if a == nil {
		return
	}
	if n := a.omitted.Swap(0); n > 0 {
		a.write(&Caller{}, Line{Outcome: "omitted", Reason: "too many refusals to list", Count: n})
	}
}

func (a *Audit) write(c *Caller, l Line) {
	l.Time, l.Node = client.Time{Time: time.Now()}, a.node
	l.User, l.Method, l.From, l.Action, l.Subject, l.Reason = scrub(c.User), c.Method, c.From, scrub(c.Action), scrub(l.Subject), scrub(l.Reason)
	switch {
	case c.certificate != nil:
		l.Credential = c.certificate.Fingerprint
	case c.credential != nil && c.Method != ByPassword:
		l.Credential = c.credential.Name
	}
	line, _ := json.Marshal(l) // strings and numbers cannot fail
	text := string(line) + "\n"

	a.mu.Lock()
	defer a.mu.Unlock()
	if a.torn {
		text = "\n" + text
	}
	n, err := io.WriteString(a.file, text)
	if n > 0 {
		a.torn = text[n-1] != '\n'
	}
	if a.failure.Store(&err); err != nil {
		a.log.Error("the audit log cannot be written", "err", err, "line", string(line))
	}
}

// scrub bounds a text, and takes out any token that was pasted in the wrong place.
func scrub(text string) string {
	if strings.Contains(text, client.TokenPrefix) {
		text = tokenShape.ReplaceAllString(text, "[token]")
	}
	return text[:min(len(text), maxTextBytes)]
}
