package server

import "math"

// keptDescriptors are the file descriptors that clients leave to the rest of the
// process: the store's tables, of which it keeps 2,048 open, its logs and what it
// compacts, connections to and from other nodes, and clients that are refused.
const keptDescriptors = 4096

// descriptors are those of this process.
func descriptors() (open, limit int) {
	limit = int(min(descriptorLimit(), math.MaxInt32))
	return openDescriptors(limit), limit
}

// connectionLimit is how many client connections there may be in a process that
// may open so many files: as many as wanted where there is room for them. Where
// the limit is low they have half of it.
func connectionLimit(wanted int, descriptors uint64) int {
	room := descriptors - min(keptDescriptors, descriptors/2)
	return int(max(1, min(uint64(wanted), room)))
}

// clientConnections is the connectionLimit of each protocol that this node serves, and says
// what it is.
func (n *Node) clientConnections() int {
	wanted := n.cfg.MaxConnections
	_, descriptors := n.machine.Descriptors()
	protocols := 1
	if n.cfg.Redis != "" {
		protocols++
	}
	limit := max(1, connectionLimit(protocols*wanted, uint64(descriptors))/protocols)
	if limit < wanted {
		n.log.Warn("the limit of file descriptors leaves room for fewer client connections than max_connections; raise it (ulimit -n, LimitNOFILE)",
			"connections", limit, "max_connections", wanted, "descriptors", descriptors, "wanted_descriptors", protocols*wanted+keptDescriptors)
	} else {
		n.log.Info("client connections are bounded", "connections", limit, "descriptors", descriptors)
	}
	return limit
}
