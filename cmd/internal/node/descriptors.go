package node

// keptDescriptors are the file descriptors that clients leave to the rest of the
// process: the store's tables, of which it keeps 2,048 open, its logs and what it
// compacts, connections to and from other nodes, and clients that are refused.
const keptDescriptors = 4096

// connectionLimit is how many client connections there may be in a process that
// may open so many files: as many as wanted where there is room for them. Where
// the limit is low they have half of it.
func connectionLimit(wanted int, descriptors uint64) int {
	room := descriptors - min(keptDescriptors, descriptors/2)
	return int(max(1, min(uint64(wanted), room)))
}

// clientConnections is the connectionLimit of this node, and says what it is.
func (n *Node) clientConnections() int {
	wanted, descriptors := n.cfg.MaxConnections, descriptorLimit()
	limit := connectionLimit(wanted, descriptors)
	if limit < wanted {
		n.log.Warn("the limit of file descriptors leaves room for fewer client connections than max_connections; raise it (ulimit -n, LimitNOFILE)",
			"connections", limit, "max_connections", wanted, "descriptors", descriptors, "wanted_descriptors", wanted+keptDescriptors)
	} else {
		n.log.Info("client connections are bounded", "connections", limit, "descriptors", descriptors)
	}
	return limit
}
