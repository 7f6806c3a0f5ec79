package sim

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	api "starling/client"
	"starling/client/admin"
	"starling/internal/certs"
)

func TestRelayedRequestsKeepTheCallersPermissions(t *testing.T) {
	withCA(t, certs.Require, func(t *testing.T, c *secureCluster) {
		ctx := t.Context()
		root := c.admin(1)
		app := c.client(c.dir(admin.FirstAdmin), c.token(1).Secret, 1)
		must(admin.New(root).CreateUser(ctx, "oncall"))
		must(admin.New(root).Grant(ctx, "oncall", admin.ParseGrant("operate")))
		token := must(admin.New(root).CreateToken(ctx, "oncall", time.Hour, ""))
		operator := admin.New(c.client(c.dir(admin.FirstAdmin), token.Secret, 1))
		must(root.CreateBucket(ctx, "payroll", api.BucketProperties{}))
		time.Sleep(10 * time.Second)

		wantStatus := func(what string, status int, err error) {
			t.Helper()
			if p, ok := errors.AsType[*api.Problem](err); !ok || p.Status != status {
				t.Errorf("%s: got %v, want status %d", what, err, status)
			}
		}

		for _, name := range []string{"n1", "n3"} {
			at := admin.Relayed(name)
			if node := must(operator.Node(ctx, at)); node.Name != name {
				t.Errorf("%s responds for %s", node.Name, name)
			}
			if !strings.Contains(string(must(admin.New(root).Fetch(ctx, at, "/v1/buckets"))), "payroll") ||
				strings.Contains(string(must(operator.Fetch(ctx, at, "/v1/buckets"))), "payroll") {
				t.Errorf("%s does not list buckets by the caller's grants", name)
			}

			must(operator.Fetch(ctx, at, "/debug/pprof/threadcreate?debug=1"))
			_, err := admin.New(app).Fetch(ctx, at, "/readyz")
			wantStatus("a user who may not operate", 403, err)

			for _, path := range []string{
				"/v1/users", "/v1/buckets/payroll/keys/ada", "/debug/pprof/../../v1/users", "/v1/cluster/relay",
			} {
				_, err := admin.New(root).Fetch(ctx, at, path)
				wantStatus(path, 400, err)
			}
		}

		must(operator.SetTransferLimit(ctx, admin.Relayed("n3"), 0, time.Hour))
		if !must(admin.New(root).TransferLimit(ctx, ip(3)+":4700")).Paused ||
			must(admin.New(root).TransferLimit(ctx, ip(1)+":4700")).Paused {
			t.Error("the transfers of n3, and only those, should be paused")
		}

		_, err := operator.Node(ctx, admin.Relayed("n9"))
		wantStatus("an unknown member", 400, err)
		c.Kill(3)
		_, err = operator.Node(ctx, admin.Relayed("n3"))
		wantStatus("a dead member", 503, err)

		audit := string(must(os.ReadFile(c.audit)))
		for _, want := range []string{
			`"node":"n1","outcome":"done","user":"oncall","method":"token"`, `"subject":"GET /v1/node at n3"`,
			`"node":"n3","outcome":"done","user":"oncall","method":"relay"`,
		} {
			if !strings.Contains(audit, want) || strings.Contains(audit, "keys/ada") {
				t.Errorf("the audit log lacks %s, or has a key:\n%s", want, audit)
			}
		}
	})
}
