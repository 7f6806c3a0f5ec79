//go:build generators

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// TestGeneratedClients generates clients from the document that a node serves, with the generators'
// default settings, and runs the programs in testdata/generators with them.
//
// @hey-api/openapi-ts needs TypeScript 6, because it calls the compiler's JavaScript API, which the
// main module of TypeScript 7 does not export.
func TestGeneratedClients(t *testing.T) {
	c := startCluster(t, 1, "STARLING_REPLICAS=1")
	document := c.do(200, "GET", 1, "/openapi.yaml", "").body
	for language, script := range map[string]string{
		"go": `go mod init generated
			mkdir api
			go run github.com/oapi-codegen/oapi-codegen/v2/cmd/oapi-codegen@v2.9.0 -generate types,client -package api -o api/api.go openapi.yaml
			go mod tidy
			go run .`,
		"typescript": `echo '{"type": "module"}' >package.json
			npm install --prefer-offline --no-audit --ignore-scripts @hey-api/openapi-ts@0.99.0 typescript@6.0.3 tsx@4.23.18 @types/node@26
			npx openapi-ts -i ./openapi.yaml -o api
			npx tsc --strict --noEmit --skipLibCheck --types node --module preserve main.ts
			npx tsx main.ts`,
	} {
		t.Run(language, func(t *testing.T) {
			dir := t.TempDir()
			noError(t, os.CopyFS(dir, os.DirFS("testdata/generators")))
			noError(t, os.WriteFile(filepath.Join(dir, "openapi.yaml"), document, 0o600))
			run := exec.CommandContext(t.Context(), "bash", "-ec", script)
			run.Dir, run.Env = dir, append(os.Environ(), "NODE_URL="+c.url(1, ""))
			if out, err := run.CombinedOutput(); err != nil {
				t.Errorf("generating and running the client: %v\n%s", err, out)
			}
		})
	}
}
