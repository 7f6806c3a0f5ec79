package archive

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"
)

// serveRoleAndBucket starts a server for an IAM role whose keys need renewal before every request,
// and for a bucket that expects the given access key. The first renewal fails.
func serveRoleAndBucket(t *testing.T, accessKey string) Config {
	var fetches atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch signature := r.Header.Get("Authorization"); {
		case r.URL.Path == "/role" && fetches.Add(1) == 2:
			w.WriteHeader(http.StatusServiceUnavailable)
		case r.URL.Path == "/role":
			fmt.Fprint(w, `{"AccessKeyId":"role","SecretAccessKey":"s","Expiration":"2001-01-01T00:00:00Z"}`)
		case !strings.Contains(signature, "Credential="+accessKey+"/"):
			t.Errorf("a request has the signature %q, want the key %q", signature, accessKey)
			w.WriteHeader(http.StatusForbidden)
		}
	}))
	t.Cleanup(server.Close)

	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}

	t.Setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", server.URL+"/role")
	return Config{S3Endpoint: server.URL, S3Region: "r"}
}

func TestFailedRoleRenewalIsTransient(t *testing.T) {
	s, err := openS3(serveRoleAndBucket(t, "role"), "bucket")
	must(t, err)
	defer s.close()

	must(t, s.put(t.Context(), "file", nil))

	err = s.put(t.Context(), "file", nil)
	if !errors.Is(err, ErrUnavailable) || !strings.Contains(err.Error(), "IAM role") {
		t.Errorf("got %v, want a transient error that names the role", err)
	}
	must(t, s.put(t.Context(), "file", nil))
}

func TestKeysInEnvironmentOverrideRole(t *testing.T) {
	c := serveRoleAndBucket(t, "environment")
	t.Setenv("AWS_ACCESS_KEY_ID", "environment")
	if _, err := openS3(c, "bucket"); err == nil {
		t.Error("an access key without a secret was accepted")
	}

	t.Setenv("AWS_SECRET_ACCESS_KEY", "s")
	s, err := openS3(c, "bucket")
	must(t, err)
	defer s.close()
	must(t, s.put(t.Context(), "file", nil))
}
