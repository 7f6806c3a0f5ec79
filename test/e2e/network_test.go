//go:build network

package e2e

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

// Five nodes and a client run in separate network namespaces, on a bridge whose traffic is
// captured. The insecure run proves that the search detects plaintext.
func TestNothingCanBeReadOnTheNetwork(t *testing.T) {
	for _, mode := range []string{"secure", "insecure"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			s := newShell(t)
			in := namespaces(s, mode, 6)
			_, stopCapture := s.start("tcpdump.log",
				in(0)+"tcpdump -Z root --immediate-mode -B 65536 -U -i bridge0 -w capture")
			s.until("grep listening tcpdump.log")

			cli := in(6) + "starling --endpoint 10.47.0.1:4700 "
			security := "--insecure --name n"
			if mode == "secure" {
				cli, security = cli+"--certs-dir certs/admin ", "--certs-dir certs/n"
				s.want(0, "starling cert ca")
				s.want(0, "starling cert node n1=10.47.0.1 n2=10.47.0.2 n3=10.47.0.3 n4=10.47.0.4 n5=10.47.0.5")
			}

			for i := 1; i <= 5; i++ {
				s.start(fmt.Sprint("log", i), fmt.Sprintf(
					"%sstarling serve %s%d --data-dir data%[3]d --http :4700 --rpc :4701 --gossip :4702 "+
						"--join 10.47.0.1:4701,10.47.0.2:4701,10.47.0.3:4701,10.47.0.4:4701,10.47.0.5:4701",
					in(i), security, i))
			}

			s.until("test $(" + cli + "status | grep -c 'active  *yes') = 5")
			s.want(
				0,
				cli+"put the-bucket the-key the-value --consistency all; "+cli+
					"ls the-bucket; "+cli+"hints ls; "+cli+"get the-bucket the-key",
				"the-value",
			)

			if mode == "insecure" {
				s.want(0, cli+"status | grep Insecure; "+cli+"doctor | grep Insecure")
			}

			stopCapture()
			s.want(0, "grep '^0 packets dropped by kernel' tcpdump.log")

			data := []string{"the-bucket", "the-key", "the-value"}
			for filter, words := range map[string][]string{
				"port 4700":     data,
				"port 4701":     data,
				"udp port 4702": {":4701"},
				"tcp port 4702": {":4701"},
			} {
				s.want(0, "tcpdump -Z root -r capture -w part "+filter)
				part := s.read("part")
				t.Logf("%s: %d bytes", filter, len(part))
				for _, w := range words {
					if len(part) < 1000 || strings.Contains(part, w) != (mode == "insecure") {
						t.Errorf("%s: %q is %d times in %d bytes", filter, w, strings.Count(part, w), len(part))
					}
				}
			}
		})
	}
}

// namespaces creates the hosts 10.47.0.1 to n, on a bridge in a namespace of its own, number 0. It
// returns the prefix that runs a command in one of them.
func namespaces(s *shell, name string, n int) (in func(i int) string) {
	space := func(i int) string { return fmt.Sprintf("starling-%d-%s-%d", os.Getpid(), name, i) }
	for i := range n + 1 {
		s.want(0, "ip netns add "+space(i))
		s.t.Cleanup(func() { s.want(0, "ip netns delete "+space(i)) })
	}
	s.want(0, "ip -n "+space(0)+" link add bridge0 up type bridge")

	for i := 1; i <= n; i++ {
		s.want(0, fmt.Sprintf(`ip -n %[1]s link add port%[3]d up master bridge0 type veth peer name eth0 netns %[2]s
			ip -n %[2]s address add 10.47.0.%[3]d/24 dev eth0; ip -n %[2]s link set eth0 up; ip -n %[2]s link set lo up`, space(0), space(i), i))
	}
	return func(i int) string { return "ip netns exec " + space(i) + " " }
}
