package config

import (
	"strings"
	"testing"
)

func TestOriginsAreSpelledAsBrowsersSendThem(t *testing.T) {
	for text, want := range map[string]string{
		"https://app.test, http://localhost:5173": "https://app.test http://localhost:5173",
		"HTTPS://App.Test:443/":                   "https://app.test",
		"http://app.test:80,http://app.test:443":  "http://app.test http://app.test:443",
		"http://[0:0::1]:8080":                    "http://[::1]:8080",
	} {
		c, err := Load(nil, []string{"STARLING_CORS_ORIGINS=" + text})
		if got := strings.Join(c.CORSOrigins, " "); err != nil || got != want {
			t.Errorf("%s: got %q, %v; want %q", text, got, err, want)
		}
	}
}

func TestBadOriginsAreRejected(t *testing.T) {
	for text := range strings.FieldsSeq(
		`* null app.test https://*.app.test https://app.test/shop https://app.test?a https://u@app.test
		file:// http://app.test:0 http://app.test:65536 http://[:] https://bücher.test https://app.test,*`,
	) {
		_, err := Load(nil, []string{"STARLING_CORS_ORIGINS=" + text})
		if err == nil || !strings.Contains(err.Error(), "without paths or wildcards") {
			t.Errorf("Load with the origins %s returned %v, want an error about paths or wildcards", text, err)
		}
	}
}

// Host names are checked on loopback, or on request (docs/reference/configuration.md).
func TestAllowedHostNames(t *testing.T) {
	const exposed = "STARLING_HTTP=10.0.0.1:1 STARLING_RPC=10.0.0.1:2 STARLING_GOSSIP=10.0.0.1:3"
	for settings, want := range map[string]string{
		"":                                       "localhost 127.0.0.1",
		"STARLING_ADVERTISE_HTTP=db.test:1":      "localhost db.test",
		"STARLING_CERTS_DIR=certs":               "",
		exposed:                                  "",
		exposed + " STARLING_HOST_NAMES=DB.test": "localhost 10.0.0.1 db.test",
	} {
		c := mustLoad(t, nil, strings.Fields(settings)...)
		if got := strings.Join(c.AllowedHostNames(), " "); got != want {
			t.Errorf("%s: got %q, want %q", settings, got, want)
		}
	}

	for name := range strings.FieldsSeq("*.test db.test:80 http://db.test") {
		if _, err := Load(nil, []string{"STARLING_HOST_NAMES=" + name}); err == nil {
			t.Errorf("%s is accepted", name)
		}
	}
}
