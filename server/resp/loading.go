package resp

import (
	"context"
	"time"
)

// startWait is how long a new connection waits for the node to start, before it is told that the
// node is loading. Some clients reconnect at once after a restart, and do not retry after LOADING.
const startWait = 900 * time.Millisecond

const notServingText = `this node is not serving clients yet; "starling status" shows why`

var errLoading = &errorReply{outcome: unavailable, text: "LOADING " + notServingText}

func (s *Server) hasStarted() bool {
	select {
	case <-s.opts.Started:
		return true
	default:
		return s.opts.Started == nil
	}
}

// awaitStart waits until the node has started, but for at most startWait.
func (c *conn) awaitStart() {
	if c.hasStarted() {
		return
	}

	select {
	case <-c.opts.Started:
	case <-c.ctx.Done():
	case <-time.After(startWait):
	}
}

func (c *conn) isLoading() bool { return c.cancelLoading != nil || !c.hasStarted() }

// checkLoading returns errLoading if the current command must wait for the node to start.
//
// After LOADING, go-redis and redis-py send a whole pipeline again, so no later command of that
// pipeline may succeed. The end of a pipeline is not visible, so the connection keeps its state of
// loading. It is closed once the node has started, and the client then reconnects.
func (c *conn) checkLoading() error {
	if c.cmd.worksWhileLoading || !c.isLoading() {
		return nil
	}

	if c.cancelLoading == nil {
		ctx, cancel := context.WithCancel(c.ctx)
		c.cancelLoading = cancel
		go func() {
			select {
			case <-c.opts.Started:
				c.socket.stop(time.Second)
			case <-ctx.Done():
			}
		}()
	}
	return errLoading
}
