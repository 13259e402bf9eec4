// Package serving carries requests to a node: on its unix socket, on TCP, and on the streams of peers.
//
// Guarantees: a slow or greedy peer cannot keep others out, a panic ends only its request, and each refusal is counted.
package serving

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/internal/panics/httppanics"
)

// ListenSocket opens the API's unix socket with mode 0600. It replaces only a stale socket.
func ListenSocket(path string) (net.Listener, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, fmt.Errorf("api socket: %w", err)
	}
	if err := removeStaleSocket(path); err != nil {
		return nil, err
	}
	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("api socket: %w", err)
	}
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, fmt.Errorf("api socket: %w", errors.Join(err, l.Close()))
	}
	return l, nil
}

// removeStaleSocket removes a socket that no formd answers on.
func removeStaleSocket(path string) error {
	info, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("api socket: %w", err)
	}
	if info.Mode().Type() != fs.ModeSocket {
		return api.Problemf(api.ExitFailed, "api socket: %s exists and is not a socket", path).
			WithHint("choose an unused path: --api unix:///PATH")
	}
	if c, err := net.DialTimeout("unix", path, time.Second); err == nil {
		c.Close()
		return api.Problemf(api.ExitFailed, "another formd answers at %s", path).
			WithHint("give this formd its own socket: --api unix:///PATH")
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("api socket: %w", err)
	}
	return nil
}

// PortTries is how many ports are tried, starting from a default port.
const PortTries = 200

// gatewayPort is the port of config.DefaultGateway. No other default moves there.
const gatewayPort = 3003

// ListenWeb opens a TCP address. It returns nil for off. For an empty address it opens def or the
// next free port, and moved reports the latter.
func ListenWeb(addr, def string) (l net.Listener, moved bool, err error) {
	if addr == config.Off {
		return nil, false, nil
	}
	if addr != "" {
		l, err = net.Listen("tcp", addr)
		return l, false, err
	}
	host, text, err := net.SplitHostPort(def)
	if err != nil {
		return nil, false, err
	}
	first, err := strconv.Atoi(text)
	if err != nil {
		return nil, false, err
	}
	for p := first; p < first+PortTries; p++ {
		if p == gatewayPort && def != config.DefaultGateway {
			continue
		}
		if l, err = net.Listen("tcp", net.JoinHostPort(host, strconv.Itoa(p))); err == nil {
			return l, p != first, nil
		}
	}
	return nil, false, err
}

// NewServer serves h, and attaches to each request the Caller that caller returns for it.
func NewServer(h http.Handler, caller func(ctx context.Context) api.Caller, log *slog.Logger) *http.Server {
	h = httppanics.Contain(h, func(w http.ResponseWriter, err error) {
		api.WriteProblem(w, api.Problemf(api.ExitFailed, "%v", err).WithHint("please report this, with formd's log"))
	})
	return &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if s, ok := r.Context().Value(connKey{}).(*servedConn); ok {
				s.gotRequest.Store(true)
			}
			if r.ContentLength != 0 { // limit both the handler's reads and the server's draining of the rest
				r.Body = newTimedBody(w, r.Body)
			}
			h.ServeHTTP(w, r.WithContext(api.WithCaller(r.Context(), caller(r.Context()))))
		}),
		ReadHeaderTimeout: HeaderTimeout,
		IdleTimeout:       2 * time.Minute,
		MaxHeaderBytes:    64 << 10,
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			if s, ok := c.(*servedConn); ok {
				return context.WithValue(ctx, connKey{}, s)
			}
			return ctx
		},
	}
}

// connKey is the context key of the stream that carried a peer's request.
type connKey struct{}

// CallingPeer returns the peer that sent the request of ctx, or "" if no peer did.
func CallingPeer(ctx context.Context) peer.ID {
	if s, ok := ctx.Value(connKey{}).(*servedConn); ok {
		return s.from
	}
	return ""
}

// timedBody is a request body with a minimum rate. Otherwise a client that sends one byte at a time
// could block a handler for ever.
type timedBody struct {
	io.ReadCloser
	rc        *http.ResponseController
	began     time.Time
	bytesRead int64
	ended     bool
}

// A body may take bodyTimeout, plus one second for every bodyBytesPerSecond bytes.
const (
	bodyTimeout        = 10 * time.Second
	bodyBytesPerSecond = 16 << 10
)

func newTimedBody(w http.ResponseWriter, body io.ReadCloser) *timedBody {
	b := &timedBody{ReadCloser: body, rc: http.NewResponseController(w), began: time.Now()}
	b.extendDeadline()
	return b
}

// extendDeadline ignores errors: a connection without deadlines has no minimum rate.
func (b *timedBody) extendDeadline() {
	_ = b.rc.SetReadDeadline(b.began.Add(bodyTimeout + time.Duration(b.bytesRead/bodyBytesPerSecond)*time.Second))
}

// Read clears the deadline at the end of the body, because the response may take longer.
func (b *timedBody) Read(p []byte) (int, error) {
	if b.ended {
		return b.ReadCloser.Read(p)
	}
	n, err := b.ReadCloser.Read(p)
	b.bytesRead += int64(n)
	switch {
	case errors.Is(err, io.EOF):
		b.ended = true
		_ = b.rc.SetReadDeadline(time.Time{}) // see extendDeadline
	case n > 0:
		b.extendDeadline()
	}
	return n, err
}

// Serve serves until ctx ends, and then gives running requests two seconds to finish.
func Serve(ctx context.Context, s *http.Server, l net.Listener) error {
	base, cancel := context.WithCancel(ctx)
	s.BaseContext = func(net.Listener) context.Context { return base }
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		<-ctx.Done()
		cancel() // ends event streams
		grace, done := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
		defer done()
		if s.Shutdown(grace) != nil {
			_ = s.Close() // abort the remaining requests
		}
	}()
	err := s.Serve(l)
	if ctx.Err() == nil {
		cancel()
		return fmt.Errorf("serve %s: %w", l.Addr(), err)
	}
	<-stopped
	return nil
}

// ReadOnly allows only GET and HEAD. It also requires an IP address or localhost as the Host, so
// that a web page cannot reach the API by DNS rebinding.
func ReadOnly(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host := r.Host
		if name, _, err := net.SplitHostPort(host); err == nil {
			host = name
		}
		ip := net.ParseIP(host)
		switch {
		case r.Method != http.MethodGet && r.Method != http.MethodHead:
			w.Header().Set("Allow", "GET, HEAD")
			api.WriteProblem(w, api.MethodProblem("%s: this address is read-only", r.Method).
				WithHint("send writes to the unix socket or over libp2p, as form does"))
		case host != "localhost" && ip == nil:
			api.WriteProblem(w, api.Problemf(api.ExitNotAllowed, "the host name %q is not allowed for this address", host).
				WithHint("use the IP address or localhost"))
		default:
			h.ServeHTTP(w, r)
		}
	})
}
