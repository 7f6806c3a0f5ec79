package config

import (
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"time"

	"starling/internal/certs"

	"github.com/spf13/pflag"
)

// Config is everything that one node is told when it starts. Every field is
// within the bounds that docs/configuration.md lists.
type Config struct {
	// Name is this node's label in answers and tables.
	Name string
	// DataDir holds the store; it is made when missing.
	DataDir string

	// HTTP, RPC and Gossip are the host:port pairs to listen on. Port 0 asks
	// for any free port.
	HTTP, RPC, Gossip string
	// Redis is where the Redis protocol is served; empty: nowhere. RedisDatabases
	// names the bucket of each of its databases, and RedisPrefixes the exceptions.
	Redis          string
	RedisDatabases []string
	RedisPrefixes  []RedisPrefix
	// AdvertiseHTTP, AdvertiseRPC and AdvertiseGossip are the host:port pairs
	// that others use. The host is never empty or unspecified. Port 0 stands
	// for the port that was bound.
	AdvertiseHTTP, AdvertiseRPC, AdvertiseGossip string
	// Join has the RPC host:port pairs of members to ask for admission, or of all
	// the first nodes of a new cluster.
	Join []string
	// Bootstrap has a node that other machines can reach create a cluster, where
	// its directory belongs to none.
	Bootstrap bool
	// Replace is the name or ID of the dead member whose place this node takes
	// when it joins; empty for none.
	Replace string
	// Zone is the failure domain; replicas are spread over distinct ones.
	Zone string
	// Weight is this node's relative share of the data; 100 is normal.
	Weight uint32

	// CertsDir holds this node's certificate, and Security says how strictly it is used.
	CertsDir string
	Security certs.Level
	// NodeNames are patterns for the names of nodes in the certificates of another CA.
	NodeNames []string
	// Insecure allows listening beyond loopback below [certs.Require].
	Insecure bool
	// AuditLog is a file, "-" for standard output, or empty for no audit log.
	AuditLog string

	// Replicas (N) and Partitions (Q) are fixed when a cluster is created.
	Replicas, Partitions int

	// Durability is "sync", "interval" or "none".
	Durability string
	// DurabilityInterval is the time between two disk syncs of "interval".
	DurabilityInterval time.Duration
	// MaxValueBytes bounds one value, MaxSiblings the siblings of one key.
	MaxValueBytes int64
	MaxSiblings   int
	// MemoryLimit is the memory that the process must stay within, in bytes; 0 is no limit.
	MemoryLimit int64
	// PeerBytes bounds the requests of other nodes that run at once. It is derived from
	// MemoryLimit, and has no setting of its own.
	PeerBytes int64
	// CacheBytes is the store's memory for blocks and memtables.
	CacheBytes int64
	// FreeFloorBytes is the free disk space below which writes are refused.
	FreeFloorBytes int64
	// TombstonesMinAge is the age at which purging a tombstone is first tried.
	TombstonesMinAge time.Duration

	// MaxInflight bounds the client requests served at a time,
	// MaxInflightBytes the values that these hold, MaxConnections the client
	// connections, as far as there are file descriptors for them.
	MaxInflight      int
	MaxInflightBytes int64
	MaxConnections   int
	// DefaultTimeout is the deadline of a request that names none, MaxTimeout
	// the longest that a request may name.
	DefaultTimeout, MaxTimeout time.Duration
	// ShutdownGrace is how long a stop waits for running requests, DrainDelay
	// how long it goes on taking them before that.
	ShutdownGrace, DrainDelay time.Duration
	// Readiness is "active" or "rollout".
	Readiness string

	ReadRepairEnabled bool
	HintsEnabled      bool
	// HintsMaxBytes bounds the hints kept for all other nodes together,
	// HintsMaxTargetBytes those for one.
	HintsMaxBytes, HintsMaxTargetBytes int64
	// HintsBytesPerSecond is the pace of their delivery.
	HintsBytesPerSecond int64
	AntientropyEnabled  bool
	AntientropyInterval time.Duration
	// AntientropyBytesPerSecond is the pace of shipping objects between owners.
	AntientropyBytesPerSecond int64
	// ScrubInterval is the time within which every block on disk is verified.
	ScrubInterval time.Duration
	// TransferBytesPerSecond is the pace at which this node takes over
	// partitions, and parts with those that it is to keep no more.
	TransferBytesPerSecond int64

	// BackupTargets are where backups may go, and BackupKeyFile has their keys; empty for none.
	BackupTargets []string
	BackupKeyFile string
	// BackupS3Endpoint is the URL of the server of s3:// targets. The other two may be empty.
	BackupS3Endpoint, BackupS3Region, BackupS3CredentialsFile string
	// BackupBytesPerSecond is the pace of backups and restores.
	BackupBytesPerSecond int64
	// BackupEvery is the period of the schedule, 0 for none, and BackupMaxAge when a backup is
	// overdue. The latest BackupKeep stay, and those younger than BackupKeepFor.
	BackupEvery, BackupMaxAge, BackupKeepFor time.Duration
	BackupKeep                               int

	// TraceEndpoint is the URL that spans are posted to; empty for none. TraceRatio is
	// the share of requests without a traceparent that are sampled.
	TraceEndpoint string
	TraceRatio    float64

	// HugePages asks the kernel to back the heap with huge pages.
	HugePages bool
	// ProfilesEnabled serves profiles of the process under /debug/pprof/.
	ProfilesEnabled bool
	LogLevel        slog.Level
	// LogFormat is "text" or "json".
	LogFormat string

	// TestClockOffset is added to this node's wall clock, TestReplicaDelay is
	// waited before every replica answer.
	TestClockOffset, TestReplicaDelay time.Duration

	// Ignored are STARLING_ variables that are no settings, and unlike any.
	Ignored []string

	sources map[string]string // by setting name; a default has no entry
}

// Setting is one line of `starling config show`.
type Setting struct {
	// Name is the key in the file. Flag and variable follow from it.
	Name string `json:"name"`
	// Value is the value in force, in a form that Load would take.
	Value string `json:"value"`
	// Source is "flag --x", "env STARLING_X", "file PATH" or "default".
	Source string `json:"source"`
	// Description is one sentence or two.
	Description string `json:"description"`
}

// Load reads the settings from the changed flags of fs (nil: none), the
// STARLING_ variables of environ ("NAME=value", as [os.Environ] gives them)
// and the file that one of the two names. The error is [Problems].
func Load(fs *pflag.FlagSet, environ []string) (Config, error) {
	return load(fs, environ, machine{hostname: os.Hostname, addrs: net.InterfaceAddrs, memoryLimit: cgroupMemoryLimit})
}

// Settings lists every setting with its value and source, in the order of
// docs/configuration.md.
func (c Config) Settings() []Setting {
	out := make([]Setting, 0, len(fields))
	for _, f := range fields {
		out = append(out, Setting{Name: f.name, Value: f.get(&c), Source: c.source(f.name), Description: f.about})
	}
	return out
}

// IsSet says whether a flag, a variable or the file gave the setting, even if
// it gave the default value.
func (c Config) IsSet(name string) bool {
	_, ok := c.sources[name]
	return ok
}

func (c Config) source(name string) string {
	if s, ok := c.sources[name]; ok {
		return s
	}
	return "default"
}

// machine is what defaults depend on outside the settings.
type machine struct {
	hostname func() (string, error)
	addrs    func() ([]net.Addr, error)
	// memoryLimit returns 0 if there is none. It may be nil.
	memoryLimit func() int64
}

// derive fills the fields whose default is computed. Those in bad were given
// with an unusable value, so nothing is derived from them.
func (c *Config) derive(m machine, bad map[string]bool) Problems {
	problems := append(c.deriveSecurity(), c.deriveBackup()...)
	if len(bad) == 0 {
		problems = append(problems, c.deriveMemory(m)...)
	}
	if !c.IsSet("hints_max_target_bytes") {
		c.HintsMaxTargetBytes = c.HintsMaxBytes / 2
	}
	if !c.IsSet("name") {
		name, err := m.hostname()
		checked, ok := label(false).parse(name)
		if err != nil || !ok {
			problems = append(problems, Problem{Setting: "name", Value: name, Source: "default", Want: "a name, because this machine's own cannot be used: " + label(false).allowed})
		}
		c.Name = checked
	}
	for _, a := range []struct {
		listen, advertise string
		from, to          *string
	}{
		{"http", "advertise_http", &c.HTTP, &c.AdvertiseHTTP},
		{"rpc", "advertise_rpc", &c.RPC, &c.AdvertiseRPC},
		{"gossip", "advertise_gossip", &c.Gossip, &c.AdvertiseGossip},
	} {
		if c.IsSet(a.advertise) || bad[a.listen] {
			continue
		}
		addr, ok := reachable(*a.from, m)
		if !ok {
			problems = append(problems, Problem{Setting: a.advertise, Source: "default",
				Want: "a value, because " + a.listen + " listens on every address and this machine has none but loopback"})
		}
		*a.to = addr
	}
	return problems
}

// reachable is the listen address with a host that others can use.
func reachable(listen string, m machine) (string, bool) {
	host, port, ok := splitAddress(listen)
	if !ok || !isUnspecified(host) {
		return listen, ok
	}
	addr, ok := firstAddress(m)
	if !ok {
		return "", false
	}
	return net.JoinHostPort(addr.String(), strconv.Itoa(int(port))), true
}

// firstAddress is the machine's first address that is neither loopback nor
// bound to a link, one of IPv4 if there is any.
func firstAddress(m machine) (netip.Addr, bool) {
	all, err := m.addrs()
	if err != nil {
		return netip.Addr{}, false
	}
	var found netip.Addr
	for _, a := range all {
		prefix, err := netip.ParsePrefix(a.String())
		if err != nil || !prefix.Addr().IsGlobalUnicast() {
			continue
		}
		if prefix.Addr().Is4() {
			return prefix.Addr(), true
		}
		if !found.IsValid() {
			found = prefix.Addr()
		}
	}
	return found, found.IsValid()
}

// collide says whether two listeners would ask for one port.
func collide(a, b string) bool {
	hostA, portA, _ := splitAddress(a)
	hostB, portB, _ := splitAddress(b)
	return portA == portB && portA != 0 && (hostA == hostB || isUnspecified(hostA) || isUnspecified(hostB))
}

// Problem is one thing that is wrong with what was given.
type Problem struct {
	// Setting is the name of the setting, or the unknown name.
	Setting string
	// Value is what was given; Source says where, as [Setting] does.
	Value, Source string
	// Want says what is allowed; empty for an unknown name.
	Want string
	// Nearest is the known name that an unknown one resembles; empty if there is none.
	Nearest string
}

func (p Problem) String() string {
	if p.Nearest != "" {
		return fmt.Sprintf("%s (%s): no such setting; the nearest is %s", p.Setting, p.Source, p.Nearest)
	}
	if p.Want == "" {
		return fmt.Sprintf(`%s (%s): no such setting; "starling serve --help" lists them`, p.Setting, p.Source)
	}
	return fmt.Sprintf("%s = %q (%s): want %s", p.Setting, p.Value, p.Source, p.Want)
}

// Problems is the error of [Load]: all that is wrong, at least one.
type Problems []Problem

func (p Problems) Error() string {
	if len(p) == 1 {
		return "config: " + p[0].String()
	}
	var b strings.Builder
	fmt.Fprintf(&b, "config: %d problems:", len(p))
	for _, one := range p {
		b.WriteString("\n  " + one.String())
	}
	return b.String()
}

// MaxObjectBytes is the most that one key may hold: all its siblings together, or a whole set or
// hash. That is four values of the largest size, and at least 4 MiB.
func (c *Config) MaxObjectBytes() int { return 4 * int(max(c.MaxValueBytes, mib)) }
