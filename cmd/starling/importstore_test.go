package main

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"starling/client"
	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
)

// emptyNode has declared buckets, in which it finds no key and takes every write.
func emptyNode(w http.ResponseWriter, r *http.Request) {
	var response any = client.Bucket{Name: "b", Declared: true, Properties: client.BucketProperties{Conflicts: "lww"}}
	switch r.URL.Path {
	case "/v1/node":
		response = json.RawMessage(`{"settings":[{"name":"max_value_bytes","value":"1KiB"}]}`)
	case "/v1/buckets/b/batch":
		var batch struct{ Operations []nodeOp }
		var doc client.ResultsDocument
		_ = json.NewDecoder(r.Body).Decode(&batch)
		for _, op := range batch.Operations {
			doc.Results = append(doc.Results,
				client.ResultDocument{Status: map[string]int{"get": 404, "put": 204}[op.Op]})
		}
		response = doc
	}
	_ = json.NewEncoder(w).Encode(response)
}

func TestImportDeclaresADelimiterForTwoPartKeys(t *testing.T) {
	dump := filepath.Join(t.TempDir(), "scan.json")
	if err := os.WriteFile(dump, []byte(`{"Item":{"c":{"S":"ada"},"p":{"N":"1"}}}`), 0o600); err != nil {
		t.Fatal(err)
	}

	for key, want := range map[string]any{"c": nil, "c,p": "/"} {
		declared := make(chan map[string]any, 1)
		f := newFakeNode(t)
		f.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch r.Method + " " + r.URL.Path {
			case "GET /v1/buckets/b":
				_ = json.NewEncoder(w).Encode(client.Bucket{Name: "b"})
			case "GET /v1/buckets/b/keys":
				_ = json.NewEncoder(w).Encode(client.KeysDocument{Bucket: "b", Complete: true})
			case "PATCH /v1/buckets/b":
				var properties map[string]any
				_ = json.NewDecoder(r.Body).Decode(&properties)
				declared <- properties
				fallthrough
			default:
				emptyNode(w, r)
			}
		})

		newCLI(t, f.URL).run("import", "--from", "dynamodb", "--plain-json", "b", dump, "--key", key).
			want(t, cli.ExitDone, "linearizable")
		if len(declared) == 0 {
			t.Fatalf("--key %s: the bucket was not declared", key)
		}
		if got := (<-declared)["partition_delimiter"]; got != want {
			t.Errorf("--key %s: got the delimiter %v, want %v", key, got, want)
		}
	}
}

func TestImportWithoutAdminLeavesOutIndexes(t *testing.T) {
	const key = `"KeySchema":[{"AttributeName":"c","KeyType":"HASH"}]`
	table := clitest.WriteFile(t, `{"Table":{`+key+`,"GlobalSecondaryIndexes":[{"IndexName":"by_c",`+key+`}]}}`)
	dump := clitest.WriteFile(t, `{"Item":{"c":{"S":"ada"}}}`)

	f := newFakeNode(t)
	f.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPatch {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		emptyNode(w, r)
	})

	newCLI(t, f.URL).run("import", "--from", "dynamodb", "--plain-json", "b", dump, "--description", table,
		"-o", "json").want(t, cli.ExitPrecondition, "requires the admin permission", `"written": 1`)
}

func TestImportFromAnotherStore(t *testing.T) {
	const dumps = "../../importer/source/testdata/"
	f := newFakeNode(t)
	f.Config.Handler = http.HandlerFunc(emptyNode)
	c := newCLI(t, f.URL)
	wantGolden(t, c, "import-consul", cli.ExitPrecondition, "import",
		"--from", "consul", "b", dumps+"consul/export.json", "--dry-run")

	c.run("import", "--from", "dynamodb", "--plain-json", "b", dumps+"dynamodb/scan.json", "--key", "id,n",
		"-o", "json").want(t, cli.ExitDone, `"written": 13`)
	c.run("import", "--from", "redis", "b", dumps+"redis/mixed.rdb").want(t, cli.ExitFailed, "needs linearizable")
	c.run("import", "--from", "etcd", "b", dumps+"etcd/v3.7.snap", "--rename", "typo=c", "--dry-run").
		want(t, cli.ExitFailed, "had no effect for typo")

	report := filepath.Join(t.TempDir(), "report")
	etcd := []string{
		"import", "--from", "etcd", "a", dumps + "etcd/v3.7.snap",
		"--rename", "a=b", "--skip-leased", "--report", report,
	}

	c.run(etcd...).want(t, cli.ExitDone, "3 skipped")
	c.run(etcd...).want(t, cli.ExitUsage, "exists")
	const line = `{"origin":"etcd","bucket":"b","key":"lease/long","outcome":"skipped","reason":"it has a lease"}`
	if got, _ := os.ReadFile(report); !strings.Contains(string(got), line) || strings.Count(string(got), "\n") != 3 {
		t.Errorf("the report is\n%s", got)
	}

	for args, text := range map[string]string{
		"--from mysql b f":               "redis, etcd",
		"--from redis b":                 "FILE",
		"--from riak host":               "--riak-bucket",
		"--from dynamodb b f":            "--key",
		"--from redis b f --skip-leased": "can only be used with --from etcd",
		"b f --report r":                 "can only be used with",
		"--from etcd b f --key id":       "can only be used with",
	} {
		c.run(strings.Fields("import "+args)...).want(t, cli.ExitUsage, text)
	}
	c.run("import", "--from", "dynamodb", "b", "f", "--key", "id,n", "--pad-sort-key", "3").
		want(t, cli.ExitUsage, "needs --plain-json")
}

func TestImportDryRun(t *testing.T) {
	n := newBucketNode()
	path := clitest.WriteFile(t, clitest.LinesOf(3)+"x\n")
	n.cli(t).run("import", "b", path, "--dry-run").want(t, cli.ExitFailed, "line 4")
	if n.batches > 0 || cli.FileExists(path+".import-state") {
		t.Errorf("a dry run sent %d batches, or left a state", n.batches)
	}
}
