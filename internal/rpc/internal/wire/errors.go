package wire

import (
	"encoding/hex"
	"errors"
	"fmt"
)

// Errors returned by failed calls. Of the errors that originate on the client, only ErrLost means
// that the request may have taken effect.
var (
	// ErrLost means that the request was passed to the socket but no reply arrived.
	ErrLost = errors.New("wire: request sent, reply lost")
	// ErrOverloaded means that a bounded queue or table is full on this node or on the peer.
	ErrOverloaded = errors.New("wire: too many requests in flight")
	// ErrGoingAway means that the peer is shutting down.
	ErrGoingAway = errors.New("wire: node is shutting down")
	// ErrExpired means that the deadline passed before the request started to run.
	ErrExpired = errors.New("wire: deadline passed before the request ran")
	// ErrNotJoined means that one of the two nodes has not joined a cluster yet, and the method
	// requires both to be members.
	ErrNotJoined = errors.New("wire: this node or its peer has not joined a cluster yet")
	// ErrTooLarge means that the message exceeds the maximum frame size.
	ErrTooLarge = errors.New("wire: message exceeds the maximum frame size")
	// ErrReplyDropped means that the request ran, but its reply could not be queued or exceeded the
	// maximum frame size.
	ErrReplyDropped = errors.New("wire: request ran, reply dropped")
	// ErrDown means that there is no connection to the peer.
	ErrDown = errors.New("wire: no connection")
)

// Errors that explain why a connection was closed.
var (
	// ErrClosed means that this node closed the connection.
	ErrClosed = errors.New("wire: connection closed locally")
	// ErrDead means that nothing was received from the peer for LivenessTimeout, or for
	// BusyLivenessTimeout while calls were pending.
	ErrDead = errors.New("wire: peer is not responding")
	// ErrCorrupt means that a frame or preface had a checksum mismatch or exceeded a limit.
	ErrCorrupt = errors.New("wire: corrupt frame")
	// ErrMagic means that the peer does not use this protocol.
	ErrMagic = errors.New("wire: not a Starling RPC port")
	// errNoTLS is expected while TLS is being rolled out across a cluster.
	errNoTLS = fmt.Errorf("%w: the peer uses TLS, but this node has no certificate", ErrMagic)
	// ErrVersion means that the protocol version ranges of the two nodes do not overlap.
	ErrVersion = errors.New("wire: no common protocol version")
	// ErrMisdirected means that the caller expected a member of its own cluster at this node's
	// address.
	ErrMisdirected = errors.New("wire: caller expected a different node")
	// ErrWrongCluster matches every [WrongClusterError].
	ErrWrongCluster = errors.New("wire: peer belongs to a different cluster")
)

// WrongClusterError reports that two nodes belong to different clusters.
type WrongClusterError struct{ Local, Remote [16]byte }

// Error implements error.
func (e *WrongClusterError) Error() string {
	return fmt.Sprintf("%v: local cluster is %s, peer's cluster is %s", ErrWrongCluster,
		hex.EncodeToString(e.Local[:]), hex.EncodeToString(e.Remote[:]))
}

// Is makes every WrongClusterError match [ErrWrongCluster].
func (e *WrongClusterError) Is(target error) bool { return target == ErrWrongCluster }

// RemoteError holds the payload of an error frame sent by the peer's handler or server. Package rpc
// decodes the payload.
type RemoteError struct{ Payload []byte }

// Error implements error.
func (e *RemoteError) Error() string {
	return fmt.Sprintf("wire: peer returned an error (%d bytes)", len(e.Payload))
}

// PanicError is returned when a handler panics. The request may have had an effect before the
// panic.
type PanicError struct{ Value any }

// Error implements error.
func (e *PanicError) Error() string { return fmt.Sprintf("wire: handler panicked: %v", e.Value) }
