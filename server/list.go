package server

import "starling/coordinator"

// openList opens a reader over this node's keys in a bucket that start with prefix.
func (n *Node) openList(bucket, prefix string) (coordinator.ListReader, error) {
	l, err := n.store.List(bucket, prefix)
	if err != nil {
		return nil, err // avoid returning a non-nil interface that holds a nil pointer
	}
	return l, nil
}
