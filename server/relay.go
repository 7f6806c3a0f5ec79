package server

import (
	"context"
	"net/http"

	"starling/internal/rpc"
	"starling/ring"
	"starling/server/httpapi"
)

// relayMethod is the RPC that executes an operator's request at another member.
var relayMethod = rpc.NewMethod(52, "relay", rpc.Bulk, rpc.Message(codeRelayRequest), rpc.Message(codeRelayResponse)).
	WithReplyCheck(func(_ httpapi.RelayRequest, a httpapi.RelayResponse) error {
		if a.Status < http.StatusOK {
			return rpc.Malformed("invalid HTTP status %d", a.Status)
		}
		return nil
	})

func codeRelayRequest(c *rpc.Codec, q *httpapi.RelayRequest) {
	c.Short(1, &q.Method)
	c.Text(2, &q.Target, httpapi.MaxRelayRequestBytes)
	c.Bytes(3, &q.Body, httpapi.MaxRelayRequestBytes)
	c.Text(4, &q.User, httpapi.MaxRelayRequestBytes)
	c.Short(5, &q.From)
}

func codeRelayResponse(c *rpc.Codec, a *httpapi.RelayResponse) {
	rpc.Count(c, 1, &a.Status, 599)
	c.Short(2, &a.ContentType)
	c.Bytes(3, &a.Body, httpapi.MaxRelayResponseBytes)
}

// Relay implements [httpapi.Relay].
func (h host) Relay(ctx context.Context, to ring.NodeID, q httpapi.RelayRequest) (httpapi.RelayResponse, error) {
	return relayMethod.Call(ctx, h.n.transport, to, q)
}

func (n *Node) handleRelay(ctx context.Context, q httpapi.RelayRequest) (httpapi.RelayResponse, error) {
	return n.api.ServeRelayed(ctx, q), nil
}
