package server

import (
	"log/slog"
	"net/netip"
	"testing"

	"starling/config"
	"starling/internal/certs"
	"starling/internal/certs/certstest"
)

// 192.0.2.0/24 is reserved for documentation (RFC 5737), so it belongs to another machine.
func TestAddressOfAnotherMachineIsNotAdvertised(t *testing.T) {
	cfg := config.Config{
		Security:      certs.Require,
		CertsDir:      certstest.New(t).Make(certs.Node, "n1", "192.0.2.3"),
		HTTP:          ":4700",
		AdvertiseHTTP: "192.0.2.4:4700",
	}

	n := &Node{cfg: cfg, machine: Machine{}.withDefaults(), log: slog.New(slog.DiscardHandler)}
	if err := n.loadCerts(); err != nil || n.cfg.AdvertiseHTTP != cfg.AdvertiseHTTP {
		t.Errorf("the node advertises %s: %v", n.cfg.AdvertiseHTTP, err)
	}

	own := sourceAddr(netip.MustParseAddr("127.0.0.1")).String()
	if !n.machine.resolvesToListener(t.Context(), own, ":4700") {
		t.Errorf("%s does not count as this machine's address", own)
	}
}
