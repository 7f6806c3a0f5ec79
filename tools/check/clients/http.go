package clients

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
)

// A Request is one try of a call.
type Request struct {
	Method, URL, Body string
	// Header holds names and values in turns.
	Header []string
}

// An Answer is what a node said. If it said nothing, Status is 0 and Body is the error.
type Answer struct {
	Status int
	Header http.Header
	Body   []byte
}

// Send sends a request. A write is never sent twice.
func Send(ctx context.Context, via *http.Client, r Request) Answer {
	req, err := http.NewRequestWithContext(ctx, r.Method, r.URL, strings.NewReader(r.Body))
	if err != nil {
		return Answer{Body: []byte(err.Error())}
	}
	req.GetBody = nil // or net/http would repeat some writes by itself
	if r.Body == "" && r.Method != "GET" {
		req.Body = io.NopCloser(req.Body)
	}
	for h := r.Header; len(h) > 0; h = h[2:] {
		req.Header.Set(h[0], h[1])
	}
	resp, err := via.Do(req)
	if err != nil {
		return Answer{Body: []byte(err.Error())}
	}
	defer resp.Body.Close()
	a := Answer{Status: resp.StatusCode, Header: resp.Header}
	if a.Body, err = io.ReadAll(resp.Body); err != nil {
		return Answer{Body: []byte(err.Error())}
	}
	return a
}

// reply is what the clients read of any answer in JSON.
type reply struct {
	Type, Dot    string
	MaybeApplied bool `json:"maybe_applied"`
	Siblings     []struct{ Dot, Value string }
}

func (a Answer) reply() (doc reply) {
	if strings.Contains(a.Header.Get("Content-Type"), "json") {
		_ = json.Unmarshal(a.Body, &doc) // a counter is only a number
	}
	return doc
}

// String is the answer in a few words.
func (a Answer) String() string {
	if a.Status == 0 {
		causes := strings.Split(string(a.Body), ": ")
		return causes[len(causes)-1]
	}
	doc := a.reply()
	text := fmt.Sprint(a.Status, " ", strings.TrimPrefix(doc.Type, "/problems/"), doc.Dot)
	for _, s := range doc.Siblings {
		text += s.Dot + " "
	}
	if doc.MaybeApplied {
		text += ", maybe applied"
	}
	return strings.TrimSpace(text)
}
