package server

import (
	"context"
	"net/http"

	"starling/internal/rpc"
	"starling/ring"
	"starling/server/httpapi/admin"
)

// relayMethod is the RPC that executes an operator's request at another member.
var relayMethod = rpc.NewMethod(52, "relay", rpc.Bulk, rpc.Message(codeRelayRequest), rpc.Message(codeRelayResponse)).
	WithReplyCheck(func(_ admin.RelayRequest, a admin.RelayResponse) error {
		if a.Status < http.StatusOK {
			return rpc.Malformed("invalid HTTP status %d", a.Status)
		}
		return nil
	})

func codeRelayRequest(c *rpc.Codec, q *admin.RelayRequest) {
	c.Short(1, &q.Method)
	c.Text(2, &q.Target, admin.MaxRelayRequestBytes)
	c.Bytes(3, &q.Body, admin.MaxRelayRequestBytes)
	c.Text(4, &q.User, admin.MaxRelayRequestBytes)
	c.Short(5, &q.From)
}

func codeRelayResponse(c *rpc.Codec, a *admin.RelayResponse) {
	rpc.Count(c, 1, &a.Status, 599)
	c.Short(2, &a.ContentType)
	c.Bytes(3, &a.Body, admin.MaxRelayResponseBytes)
}

// Relay implements [admin.Relay].
func (h host) Relay(ctx context.Context, to ring.NodeID, q admin.RelayRequest) (admin.RelayResponse, error) {
	return relayMethod.Call(ctx, h.n.transport, to, q)
}

func (n *Node) handleRelay(ctx context.Context, q admin.RelayRequest) (admin.RelayResponse, error) {
	return n.api.Admin.ServeRelayed(ctx, q), nil
}
