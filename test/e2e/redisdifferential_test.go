//go:build redis

package e2e

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/lab/load"
	"starling/server/resp/resptest"
)

// rawRedis is a client that preserves the types of replies.
type rawRedis struct {
	t    *testing.T
	conn net.Conn
	in   *bufio.Reader
}

func dialRawRedis(t *testing.T, address, protocol string) *rawRedis {
	conn := dialEmptyRedis(t, address)
	r := &rawRedis{t, conn, bufio.NewReader(conn)}
	r.do("HELLO " + protocol)
	return r
}

func (r *rawRedis) do(command string) string {
	_, err := io.WriteString(r.conn, command+"\r\n")
	noError(r.t, err)
	return r.reply()
}

// reply returns the next reply on one line. It keeps only the first word of an error, because the
// rest differs even between releases of Redis.
func (r *rawRedis) reply() string {
	reply, err := resptest.ReadReply(r.in, func(e resptest.Element) string {
		switch {
		case e.Line[0] == '-':
			return strings.Fields(e.Line)[0]
		case e.Text != nil:
			return fmt.Sprintf("%c%q", e.Line[0], e.Text)
		}
		return e.Line
	})
	noError(r.t, err)
	return reply
}

// state returns the content and the expiry of every key.
func (r *rawRedis) state() (lines []string) {
	for _, key := range slices.Sorted(slices.Values(strings.Fields(r.do("KEYS *"))[1:])) {
		for _, command := range []string{"GET ", "HGETALL ", "SMEMBERS ", "PEXPIRETIME "} {
			lines = append(lines, command+key[1:]+": "+r.do(command+key[1:]))
		}
	}
	return lines
}

// An unknown command gets ERR, which phpredis hides. REDIS_SERVER may be a later release, whose new
// commands Starling need not know.
func testEveryCommandIsKnown(t *testing.T, reference, proxy string) {
	redis := dialRawRedis(t, reference, "2")
	if !strings.Contains(redis.do("INFO server"), "redis_version:7.0.") {
		t.Log("the reference is not Redis 7.0, so its command names are not compared")
		return
	}

	starling := load.NewRedisConn(dialEmptyRedis(t, proxy), time.Minute)
	for _, quoted := range strings.Fields(redis.do("COMMAND LIST"))[1:] {
		switch name, _, _ := strings.Cut(strings.Trim(quoted, `$"`), "|"); name {
		case "asking", "readonly", "readwrite": // A standalone Redis rejects these too.
		case "command", "multi", "quit":
		default:
			if _, err := starling.Do(name); err != nil && strings.HasPrefix(err.Error(), "ERR unknown command") {
				t.Error(err)
			}
		}
	}
}

// The conversations of package resp give the same replies and final state on a real Redis, except
// for those in differences.txt, which must differ and be documented.
func TestRedisDifferential(t *testing.T) {
	c, proxy := startLinearizableRedis(t)
	reference := c.startRealRedis()
	t.Run("command names", func(t *testing.T) { testEveryCommandIsKnown(t, reference, proxy) })

	for _, name := range []string{"lua", "scripts", "transactions", "differences"} {
		text, err := os.ReadFile(filepath.Join(root, "server", "resp", "testdata", name+".txt"))
		noError(t, err)
		for _, protocol := range []string{"2", "3"} {
			t.Run(name+"/RESP"+protocol, func(t *testing.T) {
				redis := dialRawRedis(t, reference, protocol)
				starling := dialRawRedis(t, proxy, protocol)
				mustDiffer := name == "differences"
				for _, line := range strings.Split(string(text), "\n")[1:] {
					phrase, ok := strings.CutPrefix(line, "# ")
					if ok && mustDiffer && !strings.Contains(redisPage(t), phrase) {
						t.Errorf("docs/build/redis.md does not mention %q", phrase)
					}
					if command, _, ok := strings.Cut(line, " => "); ok {
						if want, got := redis.do(command), starling.do(command); (got != want) != mustDiffer {
							t.Errorf("%s\nRedis:    %s\nStarling: %s", command, want, got)
						}
					}
				}

				if want, got := redis.state(), starling.state(); !mustDiffer && !slices.Equal(got, want) {
					t.Errorf("the final states differ\nRedis:    %q\nStarling: %q", want, got)
				}
			})
		}
	}
}
