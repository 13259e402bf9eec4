package sitelink

import (
	"maps"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"
	"sync"
)

// ChallengeProtocol is the ALPN protocol of ACME's TLS challenge (RFC 8737).
const ChallengeProtocol = "acme-tls/1"

// SiteName normalizes a Host header or a server name: lower case, without port or trailing dot.
func SiteName(host string) string {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	return strings.TrimSuffix(strings.ToLower(host), ".")
}

// RewriteRequest builds the request for an app, except for its address. ReverseProxy has already removed the
// hop-by-hop headers and the client's Forwarded and X-Forwarded headers.
func RewriteRequest(p *httputil.ProxyRequest) {
	p.Out.URL.Scheme = "http"
	p.Out.URL.RawQuery = p.In.URL.RawQuery // unchanged: a proxy does not interpret it
	p.Out.Host = p.In.Host
	// Many programs treat Under_Score as Under-Score, so a client could forge headers.
	maps.DeleteFunc(p.Out.Header, func(name string, _ []string) bool { return strings.Contains(name, "_") })
	p.SetXForwarded()
	if ip, _, err := net.SplitHostPort(p.In.RemoteAddr); err == nil {
		p.Out.Header.Set("X-Real-Ip", ip)
	} else {
		p.Out.Header.Del("X-Real-Ip")
	}
}

// NeedsHTTP2 reports whether a request must reach its app by HTTP/2. Others go by HTTP/1, which all apps support.
func NeedsHTTP2(r *http.Request) bool {
	return r.ProtoMajor == 2 && strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc")
}

// Buffers is the pool of the proxies in front of apps.
var Buffers httputil.BufferPool = bufferPool{}

type bufferPool struct{}

const bufferSize = 32 << 10

var freeBuffers = sync.Pool{New: func() any { return new([bufferSize]byte) }}

func (bufferPool) Get() []byte  { return freeBuffers.Get().(*[bufferSize]byte)[:] }
func (bufferPool) Put(p []byte) { freeBuffers.Put((*[bufferSize]byte)(p)) }

// Queue is a listener for connections whose start somebody else has read.
type Queue struct {
	addr   net.Addr
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

// NewQueue returns a Queue with the address of the real listener.
func NewQueue(addr net.Addr) *Queue {
	return &Queue{addr: addr, conns: make(chan net.Conn), closed: make(chan struct{})}
}

// Push waits until Accept has returned c. If the Queue is closed first, it closes c and returns false.
func (q *Queue) Push(c net.Conn) bool {
	select {
	case q.conns <- c:
		return true
	case <-q.closed:
		_ = c.Close() // nobody will serve it
		return false
	}
}

// Accept implements net.Listener.
func (q *Queue) Accept() (net.Conn, error) {
	select {
	case c := <-q.conns:
		return c, nil
	case <-q.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (q *Queue) Close() error {
	q.once.Do(func() { close(q.closed) })
	return nil
}

// Addr implements net.Listener.
func (q *Queue) Addr() net.Addr { return q.addr }
