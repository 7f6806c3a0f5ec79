package load

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"net/url"
	"sync/atomic"

	starling "starling/client"
)

// Target is a server, or several that serve the same keys.
type Target struct {
	// Name is the target's name in results.
	Name string
	// Endpoints are "http://host:port" or "host:port", one or more.
	Endpoints []string
	// Bucket is the bucket of the records.
	Bucket string
	// Query goes with every request, for example "consistency=quorum".
	Query string
	// Access has the TLS configuration and the credentials, if any; its other fields are not used.
	Access starling.Options
	// Redis: the endpoints speak the Redis protocol, and are "host:port" or
	// "redis://host:port/database". Bucket and Query are not used.
	Redis bool
}

const headerContext = "X-Starling-Context"

// conn is one keep-alive connection. It is used by one goroutine at a time
// and reuses its two requests, so that what is measured is the server.
type conn struct {
	transport *http.Transport
	redis     *redisLink // in place of transport, unless nil
	endpoints []url.URL
	header    http.Header // of every request
	at        int         // index of the endpoint in use
	records   int
	// prefix begins the names of the records that a Fill makes; inserted
	// ones begin with fresh, which no other Load has, so that an insert
	// never meets a record of an earlier run.
	prefix, fresh string
	name          []byte
	ctx           context.Context // of the Fill or Run under way
	url           *url.URL
	get, put      *http.Request
	body          *bodyReader
}

// bodyReader is a request body that can be filled again once the transport
// has closed it.
type bodyReader struct {
	bytes.Reader
	closed atomic.Bool
}

func (b *bodyReader) Close() error {
	b.closed.Store(true)
	return nil
}

// reply is what the load generator looks at of an answer.
type reply struct {
	status  int
	bytes   int64
	context string
}

func newConn(o *Options, first int, id string) (*conn, error) {
	prefix, parse := "/v1/buckets/"+o.Target.Bucket+"/keys/user", o.Target.Access.Endpoint
	var redis *redisLink
	if o.Target.Redis {
		prefix, parse, redis = "bench:user", o.Target.redisEndpoint, &redisLink{opts: o}
	}
	c := &conn{
		transport: &http.Transport{
			DialContext:           (&net.Dialer{Timeout: o.Timeout}).DialContext,
			TLSClientConfig:       o.Target.Access.TLS,
			MaxIdleConnsPerHost:   1,
			DisableCompression:    true,
			ResponseHeaderTimeout: o.Timeout,
		},
		redis: redis, records: o.Records, prefix: prefix, fresh: prefix + "-" + id + "-",
	}
	c.header = http.Header{}
	if value := o.Target.Access.Authorization(); value != "" {
		c.header.Set("Authorization", value)
	}
	for _, s := range o.Target.Endpoints {
		u, err := parse(s)
		if err != nil {
			return nil, err
		}
		u.RawQuery = o.Target.Query
		c.endpoints = append(c.endpoints, *u)
	}
	c.at = first % len(c.endpoints)
	return c, nil
}

// begin readies the connection for requests under ctx.
func (c *conn) begin(ctx context.Context) {
	c.ctx = ctx
	c.renew()
}

// renew makes the reused parts anew, where the transport may still be reading
// the old ones.
func (c *conn) renew() {
	c.redis.close()
	c.url, c.body = new(url.URL), new(bodyReader)
	c.body.closed.Store(true)
	request := func(method string) *http.Request {
		return (&http.Request{
			Method: method, URL: c.url, Header: c.header.Clone(),
			Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
		}).WithContext(c.ctx)
	}
	c.get, c.put = request(http.MethodGet), request(http.MethodPut)
	c.put.Header.Set("Content-Type", "application/octet-stream")
}

// use points the connection's requests at a record.
func (c *conn) use(record int) {
	prefix := c.prefix
	if record >= c.records {
		prefix = c.fresh
	}
	c.name = append(c.name[:0], prefix...)
	for div := 100_000_000_000; div > 0; div /= 10 {
		c.name = append(c.name, byte('0'+record/div%10))
	}
	*c.url = c.endpoints[c.at]
	c.url.Path = string(c.name)
}

func (c *conn) doGet(record int) (reply, error) {
	c.use(record)
	if c.redis != nil {
		return c.doRedis("GET", string(c.name))
	}
	return c.do(c.get)
}

func (c *conn) doPut(record int, value []byte, token string) (reply, error) {
	if !c.body.closed.Load() {
		c.renew() // the last put was answered before it was read
	}
	c.use(record)
	if c.redis != nil {
		return c.doRedis("SET", string(c.name), string(value))
	}
	if token == "" {
		delete(c.put.Header, headerContext)
	} else {
		c.put.Header[headerContext] = []string{token}
	}
	c.body.Reset(value)
	c.body.closed.Store(false)
	c.put.Body, c.put.ContentLength = c.body, int64(len(value))
	return c.do(c.put)
}

// do sends a request and reads the answer to its end, without keeping it.
func (c *conn) do(r *http.Request) (reply, error) {
	resp, err := c.transport.RoundTrip(r)
	if err != nil {
		c.fail()
		return reply{}, err
	}
	n, err := io.Copy(io.Discard, resp.Body)
	if cerr := resp.Body.Close(); err == nil {
		err = cerr
	}
	if err != nil {
		c.fail()
		return reply{}, err
	}
	return reply{status: resp.StatusCode, bytes: n, context: resp.Header.Get(headerContext)}, nil
}

// fail moves on to the next endpoint.
func (c *conn) fail() {
	c.at = (c.at + 1) % len(c.endpoints)
	c.renew()
}
