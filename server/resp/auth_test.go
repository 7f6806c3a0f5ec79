package resp

import (
	"bufio"
	"crypto/tls"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"starling/client/admin"
	"starling/internal/certs"
	"starling/internal/certs/certstest"
	"starling/ring"
	"starling/server/auth"
	"starling/server/auth/registry"
)

// secured is a world with a real guard.
type secured struct {
	*world
	ca    *certstest.CA
	guard *auth.Guard
	audit string // path
}

func inSecured(t *testing.T, level certs.Level, test func(s *secured), more ...func(*Options)) {
	s := &secured{audit: filepath.Join(t.TempDir(), "audit")}
	var audit *auth.Audit
	inWorld(t, func(o *Options) {
		var err error
		audit, err = auth.OpenAudit(s.audit, "n1", slog.Default())
		must(t, err)

		s.ca = certstest.New(t)
		s.guard, err = auth.New(auth.Options{
			Certs:   s.ca.Node("n1", level),
			Self:    ring.NodeID{1},
			Audit:   audit,
			Save:    func([]byte) error { return nil },
			Members: func() []ring.NodeID { return nil },
			Alive:   func(ring.NodeID) bool { return true },
			Changed: func(*registry.Registry) {},
		})
		must(t, err)
		o.Guard, o.MaxConnections = s.guard, 8

		for _, set := range more {
			set(o)
		}
	}, func(w *world) {
		defer audit.Close()
		s.world = w
		must(w.t, s.guard.Open(w.t.Context(), false))
		test(s)
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (s *secured) change(edit func(*registry.Change)) {
	_, err := s.guard.Change(s.t.Context(), edit)
	must(s.t, err)
}

// addUser takes grants such as "read zero/prefix", and returns a token that lasts an hour.
func (s *secured) addUser(name string, grants ...string) string {
	token, credential := auth.NewSecret(time.Hour)
	s.change(func(c *registry.Change) {
		c.CreateUser(name)
		c.AddToken(name, credential, "")
		for _, g := range grants {
			right, scope, _ := strings.Cut(g, " ")
			bucket, prefix, _ := strings.Cut(scope, "/")
			c.Grant(name, admin.Grant{Right: admin.Right(right), Bucket: bucket, Prefix: prefix})
		}
	})

	return token
}

func (s *secured) dialTLS(config *tls.Config) *user {
	config.ServerName = "127.0.0.1"
	conn := tls.Client(s.dial().Conn, config)
	must(s.t, conn.Handshake())
	return &user{conn, s.t, bufio.NewReader(conn)}
}

// as connects as a new user, with a token.
func (s *secured) as(name string, grants ...string) *user {
	u := s.dialTLS(s.ca.Client(""))
	u.talk("AUTH " + s.addUser(name, grants...) + " => +OK")
	return u
}

func (s *secured) audited(text string) bool {
	lines, err := os.ReadFile(s.audit)
	must(s.t, err)
	return strings.Contains(string(lines), text)
}

// examples says, independently of the table, which rights each command needs.
var examples = map[string]string{
	"read": "GET k,STRLEN k,GETRANGE k 0 1,MGET k k,EXISTS k k,TOUCH k k,TYPE k,TTL k,PTTL k,EXPIRETIME " +
		"k,WATCH k k,PEXPIRETIME k,SMEMBERS k,SISMEMBER k m," +
		"SMISMEMBER k m,SCARD k,SSCAN k 0,HGET k f,HMGET k f,HGETALL k,HKEYS k,HVALS k,HEXISTS k " +
		"f,HLEN k,HSTRLEN k f,HSCAN k 0",
	"write": "SET k get,SETEX k 1 v,SETNX k v,MSETNX k v,PSETEX k 1 v,MSET k v k v,HMSET k f v,EXPIRE k 1,PEXPIRE k " +
		"1,EXPIREAT k 1,PEXPIREAT k 1,PERSIST k",
	"read write": "SET k v EX 1 get,GETSET k v,GETEX k,INCR k,DECR k,INCRBY k 0,DECRBY k 0," +
		"SADD k m,SREM k m,HSET k f v,HDEL k f,HINCRBY k f 0",
	"delete":      "DEL k k,UNLINK k k",
	"read delete": "GETDEL k",
	"list":        "SCAN 0 MATCH k,KEYS k,DBSIZE",
	"script":      "EVAL return 1 k,EVAL_RO return 1 k,EVALSHA 0 1 k,EVALSHA_RO 0 1 k",
	"list delete": "FLUSHDB,FLUSHALL",

	"read write delete": "RENAME k k,RENAMENX k k",
}

func TestEveryCommandNeedsExactlyItsRights(t *testing.T) {
	inSecured(t, certs.Require, func(s *secured) {
		allBut := func(right admin.Right, scope string) (grants []string) {
			for _, r := range rightByBit {
				if r != right {
					grants = append(grants, string(r)+" "+scope)
				}
			}
			return grants
		}

		expect := func(u *user, command string, allowed bool) {
			before := s.calls
			reply := u.do(command)
			// A command that is rejected because of the bucket's mode has passed authorization.
			ran := s.calls > before || strings.HasSuffix(reply, "to a bucket with conflicts=linearizable")
			if allowed == strings.HasPrefix(reply, "-NOPERM") || allowed != ran {
				s.t.Errorf("%s: %q after %d calls; allowed: %v", command, reply, s.calls-before, allowed)
			}
		}

		lacking := map[admin.Right]*user{}
		for _, r := range rightByBit {
			lacking[r] = s.as("no-"+string(r), allBut(r, "*")...)
		}

		elsewhere := s.as("elsewhere", allBut("", "one")...)
		narrow := s.as("narrow", allBut("", "zero/k")...)
		tried := map[*command]bool{}
		for needs, list := range examples {
			for example := range strings.SplitSeq(list, ",") {
				words := strings.Fields(example)
				tried[commands[words[0]]] = true
				for r, u := range lacking {
					expect(u, example, !strings.Contains(needs, string(r)))
				}
				expect(elsewhere, example, false)
				expect(narrow, example, !strings.HasPrefix(example, "FLUSH"))

				for i := range words {
					if words[i] == "k" {
						expect(narrow, strings.Join(slices.Replace(slices.Clone(words), i, i+1, "private"), " "), false)
					}
				}
			}
		}

		for name, cmd := range commands {
			if cmd.scope != noKeys && !tried[cmd] {
				s.t.Errorf("%s has no example", name)
			}
		}

		elsewhere.talk("SELECT 1 => +OK\nFLUSHDB => +OK\nFLUSHALL => -NOPERM…")
		if !s.audited(`"action":"redis get","reason":"lacks read zero"`) || s.audited("private") {
			s.t.Error("the audit log must have the refusals, but no key")
		}
	})
}

func TestListingsShowOnlyWhatIsGranted(t *testing.T) {
	inSecured(t, certs.Require, func(s *secured) {
		s.as("writer", "write zero").talk("MSET a1 v b1 v c1 v => +OK")
		s.as("lister", "list zero/a", "list zero/c").talk(`
			KEYS * => *2 a1 c1
			KEYS [b]* => *0
			SCAN 0 => *2 0 *2 a1 c1
			DBSIZE => :2`)
	})
}

func TestUnauthenticatedClientIsRejected(t *testing.T) {
	inSecured(t, certs.Require, func(s *secured) {
		u := s.dialTLS(s.ca.Client(""))
		for _, cmd := range commandTable {
			if cmd.name != "auth" && cmd.name != "quit" {
				u.talk(cmd.name + " => -NOAUTH…")
			}
		}

		u = s.dialTLS(s.ca.Client(""))
		u.talk("9s\nAUTH '' '' => -WRONGPASS…\n2s\nPING => closed")
		u = s.dialTLS(s.ca.Client(""))
		u.send(encode("AUTH", strings.Repeat("x", maxUnauthBytes)))
		u.expect("a large command", "-NOAUTH…")

		s.dial().expect("silence", "closed")
		s.dial().talk("PING => -NOAUTH TLS is required…\nPING => closed")

		s.addUser("alice", "admin")
		forged := certstest.New(s.t).Client("alice")
		forged.RootCAs = s.ca.Client("").RootCAs
		s.dialTLS(forged).talk("GET k => -NOAUTH…")
		if s.calls > 0 || !s.audited("no TLS") || !s.audited("no credentials") {
			s.t.Errorf("%d calls, or a refusal was not audited", s.calls)
		}
	})
}

func TestMemoryBudgetRequiresGrants(t *testing.T) {
	inSecured(t, certs.Require, func(s *secured) {
		large := encode("ECHO", strings.Repeat("x", 2*unchargedBytes))
		for _, bucket := range []string{"one", "zero"} {
			u := s.as("of-"+bucket, "read "+bucket+"/k")
			u.send(large[:unchargedBytes])
			if held := s.admitted().BufferBytes; (held > 0) != (bucket == "zero") {
				s.t.Errorf("a user of bucket %s holds %d bytes", bucket, held)
			}
			u.send(large[unchargedBytes:])
			u.expect(bucket, map[string]string{"one": "-NOPERM…", "zero": "xxx…"}[bucket])
		}
	})
}

func TestUnauthenticatedConnectionsAreEvicted(t *testing.T) {
	inSecured(t, certs.Require, func(s *secured) {
		early := s.as("early")
		for range 20 {
			s.dial()
			synctest.Wait()
		}

		s.as("late").talk("PING => +PONG")
		early.talk("PING => +PONG")

		deaf := s.dialTLS(s.ca.Client(""))
		deaf.send("PING\r\n")
		time.Sleep(authTimeout + time.Second)
		deaf.expect("a reply that was not read", "closed")
	})
}

func TestRevocationReachesOpenConnections(t *testing.T) {
	inSecured(t, certs.Require, func(s *secured) {
		const password = "correct-horse"
		token := s.addUser("alice", "read zero")
		hash, err := s.guard.HashPassword(s.t.Context(), password)
		must(s.t, err)
		s.change(func(c *registry.Change) { c.SetPassword("alice", hash) })
		byToken := s.dialTLS(s.ca.Client(""))
		byPassword := s.dialTLS(s.ca.Client(""))
		byCertificate := s.dialTLS(s.ca.Client("alice"))
		byToken.talk("HELLO 2 AUTH default " + token + " => *14…")
		byPassword.talk("AUTH alice " + password + " => +OK")

		all := func(script string) {
			for _, u := range []*user{byToken, byPassword, byCertificate} {
				u.talk(script)
			}
		}

		all("1m\nGET k => $-1")
		for _, wrong := range []string{"'' ''", "alice wrong", token + "x"} {
			s.dialTLS(s.ca.Client("alice")).talk("AUTH " + wrong + " => -WRONGPASS…\nGET k => -NOAUTH…")
		}

		s.change(func(c *registry.Change) { c.Revoke("alice", admin.Grant{Right: admin.RightRead, Bucket: "zero"}) })
		all("GET k => -NOPERM…")
		s.change(func(c *registry.Change) { c.RemoveUser("alice") })
		all("GET k => -NOAUTH…")
		byCertificate.talk("PING => closed")
		all("11s\nPING => closed")
		s.as("bob", "read zero").talk("61m\nGET k => -NOAUTH The token expired…")
		if s.audited(token) || s.audited(password) {
			s.t.Error("a secret is in the audit log")
		}
	})
}

func TestAuthWhileSecurityIsBeingEnabled(t *testing.T) {
	inSecured(t, certs.Accept, func(s *secured) {
		s.dial().talk(
			"1m\nSET k v => +OK\nAUTH " + s.addUser("alice") + " => -NOAUTH TLS is required…\nGET k => closed",
		)
		s.as("bob").talk("GET k => -NOPERM…")
	})
}
