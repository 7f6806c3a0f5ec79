package server

import (
	"context"

	"starling/server/resp"
	"starling/store/datatype/register"
)

// assembleRedis creates the Redis protocol server. It does so even if the Redis port is disabled,
// because every owner of a key must be able to evaluate scripts.
func (n *Node) assembleRedis(connections int) (err error) {
	var routes []resp.Route
	for _, p := range n.cfg.RedisPrefixes {
		routes = append(routes, resp.Route(p))
	}

	n.redis, err = resp.New(resp.Options{
		KV:             n.coord,
		Transactions:   n.coord,
		Lists:          n.lister,
		Cluster:        cluster{n},
		Traffic:        n.api,
		Admission:      n.admission,
		Top:            n.top,
		Guard:          n.guard,
		Records:        n.store.Meta(),
		Peers:          n.transport,
		OtherMembers:   n.otherMembers,
		Databases:      n.cfg.RedisDatabases,
		Routes:         routes,
		Started:        n.placed,
		Version:        n.version,
		MaxValueBytes:  int(n.cfg.MaxValueBytes),
		MaxConnections: connections,
		Timeout:        n.cfg.DefaultTimeout,
		DrainDelay:     n.cfg.DrainDelay,
		ShutdownGrace:  n.cfg.ShutdownGrace,
		Now:            n.clock.Now,
		TTLStart:       n.clock.TTLStart,
		Logger:         n.log,
		Metrics:        n.registry,
	})

	return err
}

// newInterpreter lets the coordinator evaluate programs, although it is created before the Redis
// server.
func (n *Node) newInterpreter(ctx context.Context) (_ register.Interpreter, release func()) {
	return n.redis.NewInterpreter(ctx)
}

// serveClients serves HTTP and Redis clients until ctx is done and all in-flight requests have
// finished.
func (n *Node) serveClients(ctx context.Context) error {
	defer func() { <-n.redisClosed }()

	ctx, stop := context.WithCancel(ctx)
	defer stop()

	if ln := n.listeners["redis"]; ln == nil {
		close(n.redisClosed)
	} else {
		n.log.Info("serving the Redis protocol",
			"address", ln.Addr().String(), "databases", n.cfg.RedisDatabases)
		go func() {
			defer close(n.redisClosed)
			n.redis.Serve(ctx, ln)
		}()
	}
	return n.api.Serve(ctx, n.listeners["http"])
}
