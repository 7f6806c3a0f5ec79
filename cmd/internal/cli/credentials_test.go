package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"starling/client"
	"starling/internal/certs"
	"starling/internal/certs/certstest"
)

// The client reloads the files that it is told about. It must not be told about a pipe.
func TestCredentialFilesArePassedToTheClient(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()

	_, _ = w.WriteString("secret\n")
	_ = w.Close()
	dir := certstest.New(t).Make(certs.Client, "app")
	file := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(file, []byte("secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	for path, reloaded := range map[string]string{file: file, fmt.Sprint("/dev/fd/", r.Fd()): ""} {
		a := &App{Env: func(string) string { return "" }, auth: credentialFlags{certsDir: dir, tokenFile: path}}
		o, err := a.WithCredentials(client.Options{})
		if err != nil || o.Token != "secret" || o.TokenFile != reloaded || o.CertsDir != dir {
			t.Errorf("WithCredentials for %s returned %+v, %v, want the token, CertsDir and TokenFile=%q",
				path, o, err, reloaded)
		}
	}
}
