// Package admin manages a Starling cluster from Go: its members, health, backups, users and links.
// Applications that only read and write keys need only package client.
//
// [New] wraps a [client.Client], whose endpoints, credentials, retries and errors apply to every
// call. Successive calls go to the same node while it responds and is not isolated, except that a
// method with an address asks that specific node, and a method with a key prefers the key's owners.
// The server marshals the types of this package directly, so their comments also document the JSON
// of the HTTP API.
//
// Start with these methods:
//
//   - Monitoring: [Client.Health], [Client.Cluster], [Client.Top] and [Client.Node].
//   - Replicas: [Client.Explain], [Client.Convergence], [Client.Repair] and [Client.Scrub].
//   - Membership: [Client.Plan], [Client.SafeToStop], [Client.Leave] and [Client.Remove]. A change
//     names its member and takes effect once, so the client retries it.
//   - Buckets: [Client.Buckets], [Client.DropBucket] and [Client.InviteLink].
//   - Backups: [Client.StartBackupJob] and [Client.AwaitBackupJob].
//   - Access: [Client.CreateUser], [Client.Grant] and [Client.CreateToken].
package admin

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"strings"

	"starling/client"
	"starling/client/internal/bridge"
)

// Client manages one cluster. It is safe for concurrent use.
type Client struct{ client *client.Client }

// New returns a Client that sends its requests through c. It performs no network I/O.
func New(c *client.Client) *Client { return &Client{c} }

// Close closes the client that was passed to [New]. It is enough to close either of the two.
func (c *Client) Close() { c.client.Close() }

// callJSON executes a call and decodes its JSON response.
func callJSON[T any](ctx context.Context, c *Client, k *bridge.Call) (*T, error) {
	doc := new(T)
	k.Result = doc
	if _, err := bridge.Send(ctx, c.client, k); err != nil {
		return nil, err
	}
	return doc, nil
}

// callJSONForKey fetches the JSON document for a key from the route with the given path prefix.
func callJSONForKey[T any](ctx context.Context, c *Client, op, path, bucket, key string) (*T, error) {
	path += bucket + "/"
	k := &bridge.Call{Op: op, Bucket: &bucket, Key: &key, Path: path + key, RawPath: path + client.EscapeKey(key)}
	return callJSON[T](ctx, c, k)
}

// directTo makes k a call to the node at address, and returns k.
func directTo(address string, k *bridge.Call) *bridge.Call {
	member, isRelayed := strings.CutPrefix(address, relayPrefix)
	if !isRelayed {
		k.Address = &address
		return k
	}

	method := cmp.Or(k.Method, http.MethodGet)
	target := url.URL{Path: k.Path, RawQuery: k.Query}
	k.Query = url.Values{"node": {member}, "method": {method}, "path": {target.RequestURI()}}.Encode()
	k.Method = http.MethodPost
	k.Path = "/v1/cluster/relay"
	return k
}

// confirm adds the parameter that destructive routes require, and returns k.
func confirm(name string, k *bridge.Call) *bridge.Call {
	k.Query = url.Values{"confirm": {name}}.Encode()
	return k
}
