package server

import "math"

// reservedDescriptors is the number of file descriptors that client connections may not use. They
// are needed for the store's tables (up to 2,048 open), its logs and compactions, connections
// between nodes, and rejecting excess clients.
const reservedDescriptors = 4096

// descriptors returns the number of open file descriptors of this process and its limit.
func descriptors() (open, limit int) {
	limit = int(min(descriptorLimit(), math.MaxInt32))
	return openDescriptors(limit), limit
}

// connectionLimit returns the number of client connections to allow, at most wanted, given the
// process's file descriptor limit. It sets aside reservedDescriptors, or half of the limit if that
// is less.
func connectionLimit(wanted int, descriptors uint64) int {
	available := descriptors - min(reservedDescriptors, descriptors/2)
	return int(max(1, min(uint64(wanted), available)))
}

// waiterLimit returns the number of requests that may wait for a key to change. A waiting request
// needs little more memory than its connection, which the memory budget already covers. A quarter
// of the connections is left for other requests.
func waiterLimit(connections int) int { return max(1, connections/4*3) }

// clientConnections computes, logs and returns the connection limit for each protocol that this
// node serves.
func (n *Node) clientConnections() int {
	wanted := n.cfg.MaxConnections
	_, descriptors := n.machine.Descriptors()
	protocols := 1
	if n.cfg.Redis != "" {
		protocols++
	}

	limit := max(1, connectionLimit(protocols*wanted, uint64(descriptors))/protocols)
	if limit < wanted {
		n.log.Warn(
			"the file descriptor limit is too low for max_connections; raise it (ulimit -n, LimitNOFILE)",
			"connections", limit, "max_connections", wanted, "descriptors", descriptors,
			"wanted_descriptors", protocols*wanted+reservedDescriptors)
	} else {
		n.log.Info("client connection limit set", "connections", limit, "descriptors", descriptors)
	}

	return limit
}
