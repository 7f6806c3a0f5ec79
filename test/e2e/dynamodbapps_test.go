//go:build dynamodb

package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"starling/internal/waittest"
)

const (
	awsCondaPackages = "awscli==2.36.47 boto3==1.43.107 opentofu==1.11.5 vault==2.0.1"
	awsNPMPackages   = "@aws-sdk/client-dynamodb@3.1200.0 @aws-sdk/lib-dynamodb@3.1186.0 electrodb@3.9.3"
)

// installAWSPrograms installs the programs from conda-forge, and returns their directory.
func installAWSPrograms(t *testing.T) string {
	dir, err := filepath.Abs(filepath.Join(root, "bin", ".dynamodb", "conda"))
	noError(t, err)
	installOnce(t, dir, awsCondaPackages, "micromamba create -y -q -p ./env -c conda-forge "+awsCondaPackages)
	return filepath.Join(dir, "env", "bin")
}

// awsEnv returns an environment in which AWS's SDKs use dummy credentials, and send the requests
// for every service to endpoint. It hides the configuration of the user who runs the test.
func awsEnv(t *testing.T, endpoint string) []string {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "") // This restores the variable after the test.
			noError(t, os.Unsetenv(name))
		}
	}

	return []string{
		"AWS_ENDPOINT_URL=" + endpoint, "AWS_ENDPOINT_URL_DYNAMODB=" + endpoint, "AWS_REGION=us-east-1",
		"AWS_DEFAULT_REGION=us-east-1", "AWS_ACCESS_KEY_ID=dummy", "AWS_SECRET_ACCESS_KEY=dummy",
		"AWS_EC2_METADATA_DISABLED=true", "AWS_PAGER=", "CHECKPOINT_DISABLE=1", "HOME=" + t.TempDir(),
	}
}

// copyDynamoDBProgram copies a file of testdata/dynamodb to dir, and returns dir.
func copyDynamoDBProgram(t *testing.T, name, dir string) string {
	text, err := os.ReadFile(filepath.Join("testdata", "dynamodb", name))
	noError(t, err)
	noError(t, os.WriteFile(filepath.Join(dir, name), text, 0o644))
	return dir
}

// Each program runs against three nodes behind HAProxy, so its next request reaches another node.
func TestDynamoDBApplications(t *testing.T) {
	proxy := startCluster(t, 3).startHTTPProxy(3)

	t.Run("boto3", func(t *testing.T) {
		python := filepath.Join(installAWSPrograms(t), "python")
		noError(t, runIn(t, "testdata/dynamodb", awsEnv(t, proxy), python, "sdk.py"))
	})

	t.Run("CLI", func(t *testing.T) {
		path := "PATH=" + installAWSPrograms(t) + string(os.PathListSeparator) + os.Getenv("PATH")
		noError(t, runIn(t, "testdata/dynamodb", append(awsEnv(t, proxy), path), "bash", "cli.sh"))
	})

	for _, program := range []struct{ name, file string }{{"JavaScript", "sdk.mjs"}, {"ElectroDB", "electrodb.mjs"}} {
		t.Run(program.name, func(t *testing.T) {
			dir := filepath.Join(root, "bin", ".dynamodb", "node")
			installOnce(t, dir, awsNPMPackages, "npm install --prefix . --ignore-scripts --no-audit "+awsNPMPackages)
			noError(t, runIn(t, copyDynamoDBProgram(t, program.file, dir), awsEnv(t, proxy), "node", program.file))
		})
	}

	t.Run("OpenTofu", func(t *testing.T) { testOpenTofuLocksItsState(t, proxy) })
}

// startStateStore starts a server with as much of S3's API as OpenTofu needs, and returns its URL.
func startStateStore(t *testing.T) string {
	var objects sync.Map
	mux := http.NewServeMux()
	mux.HandleFunc("GET /states", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, "<ListBucketResult></ListBucketResult>") // There are no other workspaces.
	})
	mux.HandleFunc("PUT /states/{key}", func(w http.ResponseWriter, r *http.Request) {
		if body, err := io.ReadAll(r.Body); err == nil {
			objects.Store(r.PathValue("key"), body)
		}
	})
	mux.HandleFunc("GET /states/{key}", func(w http.ResponseWriter, r *http.Request) {
		if body, ok := objects.Load(r.PathValue("key")); ok {
			http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(body.([]byte)))
		} else {
			http.Error(w, "<Error><Code>NoSuchKey</Code></Error>", http.StatusNotFound)
		}
	})

	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	return server.URL
}

func testOpenTofuLocksItsState(t *testing.T, endpoint string) {
	program, dir := filepath.Join(installAWSPrograms(t), "tofu"), copyDynamoDBProgram(t, "main.tf", t.TempDir())
	env := append(awsEnv(t, endpoint), "AWS_ENDPOINT_URL_S3="+startStateStore(t), "TF_INPUT=0")
	tofu := func(args ...string) error {
		return runIn(t, dir, env, slices.Concat([]string{program}, args, []string{"-no-color"})...)
	}

	_, err := newDynamoDB(endpoint).CreateTable(t.Context(), &dynamodb.CreateTableInput{
		TableName: new("locks"), BillingMode: types.BillingModePayPerRequest,
		KeySchema:            []types.KeySchemaElement{{AttributeName: new("LockID"), KeyType: types.KeyTypeHash}},
		AttributeDefinitions: []types.AttributeDefinition{attributeOfType("LockID", "S")},
	})
	noError(t, err)
	noError(t, tofu("init"))

	daemon(t, dir, env, "sh", "-c", `"$0" apply -auto-approve -no-color && touch applied`, program)
	awaitFile := func(name string) {
		waittest.NoError(t, "tofu apply creates the file "+name, func() error {
			_, err := os.Stat(filepath.Join(dir, name))
			return err
		})
	}
	awaitFile("applying")

	// OpenTofu reads the item of the lock to name the operation that holds it.
	refusal := fmt.Sprint(tofu("plan"))
	for _, words := range []string{"Error acquiring the state lock", "ConditionalCheckFailed", "OperationTypeApply"} {
		if !strings.Contains(refusal, words) {
			t.Errorf("a plan during an apply must fail with %q, but its result is: %s", words, refusal)
		}
	}

	noError(t, os.WriteFile(filepath.Join(dir, "release"), nil, 0o644))
	awaitFile("applied")
	noError(t, tofu("plan", "-detailed-exitcode")) // The lock is free, and the state matches its digest.
}

const vaultConfig = `
storage "dynamodb" {
  endpoint   = %q
  region     = "us-east-1"
  access_key = "dummy"
  secret_key = "dummy"
  ha_enabled = "true"
}
listener "tcp" {
  address         = "127.0.0.1:%[2]d"
  cluster_address = "127.0.0.1:%[3]d"
  tls_disable     = true
}
api_addr      = "http://127.0.0.1:%[2]d"
cluster_addr  = "https://127.0.0.1:%[3]d"
disable_mlock = true

# Every read of a secret must reach the table.
disable_cache = true
`

// A vaultServer is a process of Vault that stores its data through the DynamoDB API.
type vaultServer struct {
	c          *cluster
	url, token string
	kill       func()
}

// startVault starts a sealed server on port and the next port. It creates its table if necessary.
func (c *cluster) startVault(endpoint string, port int) *vaultServer {
	program, dir := filepath.Join(installAWSPrograms(c.t), "vault"), c.t.TempDir()
	config := fmt.Appendf(nil, vaultConfig, endpoint, port, port+1)
	noError(c.t, os.WriteFile(filepath.Join(dir, "vault.hcl"), config, 0o644))

	v := &vaultServer{c: c, url: fmt.Sprintf("http://127.0.0.1:%d/v1/", port)}
	_, v.kill = daemon(c.t, dir, awsEnv(c.t, endpoint), program, "server", "-config", "vault.hcl")
	waittest.NoError(c.t, "Vault serves", func() error { return v.call("GET", "sys/seal-status", "", nil) })
	return v
}

// call sends a request to Vault, and decodes the response into result unless that is nil.
func (v *vaultServer) call(method, path, body string, result any) error {
	req, err := http.NewRequest(method, v.url+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("X-Vault-Token", v.token)

	resp, err := v.c.send(req)
	switch {
	case err != nil:
		return err
	case resp.StatusCode >= http.StatusMultipleChoices:
		return fmt.Errorf("%s %s: status %d: %s", method, path, resp.StatusCode, resp.body)
	case result == nil:
		return nil
	}
	return json.Unmarshal(resp.body, result)
}

// awaitLeadership waits until v is the active server. The health check of any other server fails.
func (v *vaultServer) awaitLeadership() {
	waittest.NoError(v.c.t, v.url+" leads", func() error { return v.call("GET", "sys/health", "", nil) })
}

// wantLeader checks that the lock in the table names the given server.
func (v *vaultServer) wantLeader(leader *vaultServer) {
	v.c.t.Helper()
	var status struct {
		Address string `json:"leader_address"`
	}
	noError(v.c.t, v.call("GET", "sys/leader", "", &status))
	if status.Address+"/v1/" != leader.url {
		v.c.t.Errorf("%s follows %q, want %s", v.url, status.Address, leader.url)
	}
}

// wantSecrets checks that Vault lists exactly the given sorted names, and returns their secrets.
func (v *vaultServer) wantSecrets(names []string) {
	t := v.c.t
	t.Helper()
	var list struct{ Data struct{ Keys []string } }
	noError(t, v.call("LIST", "secret/shop", "", &list))
	if !slices.Equal(list.Data.Keys, names) {
		t.Errorf("Vault lists the secrets %v, want %v", list.Data.Keys, names)
	}

	for _, name := range names {
		var secret struct{ Data struct{ Password string } }
		noError(t, v.call("GET", "secret/shop/"+name, "", &secret))
		if secret.Data.Password != name {
			t.Errorf("the secret %s is %q", name, secret.Data.Password)
		}
	}
}

// Two servers of Vault share a table. The leader stays the leader when a node fails. When the
// leader fails too, the standby takes its expired lock, and serves all the secrets.
func TestDynamoDBVault(t *testing.T) {
	c := startCluster(t, 3)
	proxy := c.startHTTPProxy(3)
	first, second := c.startVault(proxy, c.base+91), c.startVault(proxy, c.base+93)

	var created struct {
		Keys      []string
		RootToken string `json:"root_token"`
	}
	noError(t, first.call("PUT", "sys/init", `{"secret_shares": 1, "secret_threshold": 1}`, &created))
	for _, v := range []*vaultServer{first, second} {
		v.token = created.RootToken
		noError(t, v.call("PUT", "sys/unseal", fmt.Sprintf(`{"key": %q}`, created.Keys[0]), nil))
		first.awaitLeadership()
	}
	noError(t, first.call("POST", "sys/mounts/secret", `{"type": "kv"}`, nil))

	var names []string
	useSecrets := func(leader, standby *vaultServer) {
		t.Helper()
		for range 20 {
			name := fmt.Sprintf("key%03d", len(names))
			noError(t, leader.call("PUT", "secret/shop/"+name, fmt.Sprintf(`{"password": %q}`, name), nil))
			names = append(names, name)
		}
		noError(t, leader.call("PUT", "secret/shop/old/key", `{"password": "old"}`, nil))
		noError(t, leader.call("DELETE", "secret/shop/old/key", "", nil))

		leader.wantSecrets(names)
		standby.wantLeader(leader)
	}

	useSecrets(first, second)
	c.run("kill", "1")
	useSecrets(first, second)

	first.kill()
	second.awaitLeadership()
	useSecrets(second, second)

	// The node that has missed the election is now a part of every quorum.
	c.run("start", "1")
	c.run("kill", "2")
	useSecrets(second, second)
}
