package gossip

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/certs"
)

// hold gives a node one key for each letter. The first key is used for encryption.
func (d *node) hold(letters string) {
	var keys [][]byte
	for _, letter := range []byte(letters) {
		keys = append(keys, bytes.Repeat([]byte{letter}, 32))
	}
	if err := d.keys.Set(keys); err != nil {
		d.t.Fatal(err)
	}
}

func TestSecurityLevelCompatibility(t *testing.T) {
	for _, tc := range []struct {
		a, b         certs.Level
		aKeys, bKeys string
		together     bool
	}{
		{certs.Off, certs.Accept, "", "x", true},
		{certs.Accept, certs.Prefer, "x", "x", true},
		{certs.Prefer, certs.Require, "x", "x", true},
		{certs.Accept, certs.Require, "x", "x", false},
		{certs.Require, certs.Require, "xy", "yx", true},
		{certs.Require, certs.Require, "xy", "yz", false}, // x is retired
	} {
		synctest.Test(t, func(t *testing.T) {
			net := newNetwork(t)
			a, b := newNode(t, net, 1), newNode(t, net, 2)
			a.security, b.security = tc.a, tc.b
			a.hold(tc.aKeys)
			b.hold("wxyz")
			b.hold(tc.bKeys)
			a.found()
			b.join(a.self.RPC)
			time.Sleep(10 * time.Second)
			if got := b.g.Alive(a.self.ID); got != tc.together {
				t.Errorf("%+v: b receives from a: %v", tc, got)
			}
			leaveAll(net.nodes)
		})
	}
}
