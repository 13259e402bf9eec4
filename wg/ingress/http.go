package ingress

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/internal/sitelink"
)

const (
	maxHeader = 32 << 10 // bytes of a request's header
	// maxBufferedResponse is the largest response that is read completely before it is forwarded,
	// so that the request can still be retried on another replica.
	maxBufferedResponse = 64 << 10
)

// routeKey is the context key of a request's route.
type routeKey struct{}

func (g *Ingress) serveHTTP(w http.ResponseWriter, r *http.Request) {
	if name := sitelink.SiteName(r.Host); g.guestService(name) != nil {
		g.refuseGuestRequest(w, r, name)
		return
	}
	if g.cfg.Own != nil && g.cfg.Own(w, r, sitelink.SiteName(r.Host)) {
		return
	}
	to, err := g.findRoute(r)
	if err != nil {
		g.refuseRoute(w, err)
		return
	}
	creditRequest(r, to.site)
	if g.redirectRequest(w, r, to) {
		return
	}
	release, ok := g.requestSlots.Take(cmp.Or(to.site.instance, to.key), to.site.owner)
	if !ok {
		g.stats.countRefusalAt(refusedRequests, to.site.instance)
		refuseCrowded(w, r)
		return
	}
	defer release()
	noted := &statusWriter{ResponseWriter: w}
	whole := false // stays false if the proxy aborts, which it does by panicking
	defer func() { g.stats.countResponse(noted.status, whole) }()
	paced := &stallLimitedWriter{ResponseWriter: noted, rc: http.NewResponseController(w), stall: g.cfg.Limits.Stall}
	// The body of a gRPC call is a stream, which may be quiet for days. HTTP/2's pings find a client that is gone.
	if r.Body != nil && r.Body != http.NoBody && !sitelink.NeedsHTTP2(r) {
		body := &stallLimitedBody{ReadCloser: r.Body, rc: paced.rc, stall: g.cfg.Limits.Stall}
		defer body.finish()
		r.Body = body
	}
	g.proxy.ServeHTTP(paced, r.WithContext(context.WithValue(r.Context(), routeKey{}, to)))
	whole = true
}

func writeUnavailable(w http.ResponseWriter) {
	w.Header().Set("Retry-After", "1")
	http.Error(w, "no replica answers", http.StatusServiceUnavailable)
}

func (g *Ingress) newProxy() http.Handler {
	return &httputil.ReverseProxy{
		Rewrite:    rewriteRequest,
		Transport:  retryingTransport{g},
		BufferPool: sitelink.Buffers,
		ErrorLog:   slog.NewLogLogger(g.log.Handler(), slog.LevelDebug),
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			if r.Context().Err() != nil {
				return // the client is gone
			}
			g.stats.countFailure(kindHTTP)
			g.log.Debug("request failed", "host", r.Host, "err", err)
			var late *limitError
			switch {
			case errors.As(err, &late):
				g.log.Warn("request timed out", "host", r.Host, "limit", late.name, "after", late.after)
				http.Error(w, late.Error(), http.StatusGatewayTimeout)
				return
			case isUnsent(err):
				writeUnavailable(w)
				return
			}
			http.Error(w, "the replica did not answer", http.StatusBadGateway)
		},
	}
}

// newTransport returns a transport to backends: HTTP/2 for gRPC, or HTTP/1, which all apps support.
func (g *Ingress) newTransport(http2 bool, idle time.Duration) http.RoundTripper {
	var protocols http.Protocols
	protocols.SetHTTP1(!http2)
	protocols.SetUnencryptedHTTP2(http2)
	answer := g.cfg.Limits.Answer
	if http2 { // a gRPC stream sends its header only with its first message, and calls bring their own deadlines
		answer = 0
	}
	return &http.Transport{
		Protocols: &protocols,
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			name, _, err := net.SplitHostPort(address)
			if err != nil {
				return nil, err
			}
			g.mu.Lock()
			b := g.byName[name]
			g.mu.Unlock()
			if b == nil {
				return nil, &dialError{errBackendClosed}
			}
			return b.dial(ctx)
		},
		DisableCompression:     true,
		MaxIdleConnsPerHost:    64,
		IdleConnTimeout:        idle,
		ResponseHeaderTimeout:  answer,
		MaxResponseHeaderBytes: 256 << 10,
		ExpectContinueTimeout:  time.Second,
		ForceAttemptHTTP2:      http2,
	}
}

// How long a connection to a replica stays open between requests. Many apps close theirs after a few seconds, and a
// request that meets that moment fails. So one that cannot be repeated gets only a connection that was just in use.
const usualIdle, briefIdle = 30 * time.Second, 500 * time.Millisecond

// retryingTransport sends a request to a replica, and retries on another if that is safe.
type retryingTransport struct{ *Ingress }

// RoundTrip implements http.RoundTripper.
func (g retryingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	to, ok := r.Context().Value(routeKey{}).(route)
	if !ok {
		return nil, errNoReplica
	}
	body := &onceBody{ReadCloser: r.Body}
	via := g.plain
	if sitelink.NeedsHTTP2(r) {
		via = g.grpc
	} else if !isIdempotent(r) || r.Body != nil {
		via = g.brief
	}
	err := error(errNoReplica)
	tried := map[*backend]bool{}
	tag := stickyTag(r)
	for began, sent := time.Now(), 0; sent < maxAttempts; {
		s := g.siteService(to.key) // the replicas may have changed since the last attempt
		if s == nil {
			break
		}
		if !s.sticky {
			tag = ""
		}
		if s.sleeps && via == g.plain {
			via = g.brief
		}
		b := s.pickBackend(tried, tag)
		if b == nil || len(tried) == maxAttempts {
			// A replica that has received the request, and is still there, would only fail again.
			if b == nil && len(s.backends) > 0 && !isUnsent(err) && !s.changing || !g.awaitReplica(r.Context(), s, began) {
				break
			}
			clear(tried)
			continue
		}
		if tried[b] = true; len(tried) > 1 {
			g.stats.repeated.Add(1)
		}
		var res *http.Response
		if res, err = g.sendToBackend(r, b, via, body); err == nil {
			s.setStickyCookie(res, b, tag)
			to.addHSTS(res.Header, r)
			return res, nil
		}
		if r.Context().Err() != nil || !mayRetry(r, body, err) {
			break
		}
		if !isUnsent(err) {
			sent++
		}
	}
	return nil, err
}

// isUnsent reports whether a request failed before any replica received it.
func isUnsent(err error) bool {
	_, undialled := errors.AsType[*dialError](err)
	return undialled || errors.Is(err, errNoReplica)
}

// mayRetry reports whether a failed request may be sent again. Its body must be unread, and it must
// be unsent or idempotent. A request that timed out on a replica is not retried, because it would
// take as long and cost as much on the next one.
func mayRetry(r *http.Request, body *onceBody, err error) bool {
	var late *limitError
	if body.wasRead.Load() || errors.As(err, &late) {
		return false
	}
	return isUnsent(err) || isIdempotent(r)
}

func isIdempotent(r *http.Request) bool {
	switch r.Method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace, http.MethodPut, http.MethodDelete:
		return r.Header.Get("Upgrade") == ""
	}
	return false
}

// sendToBackend makes one attempt. The backend is in use until the response body is closed.
func (g retryingTransport) sendToBackend(r *http.Request, b *backend, via http.RoundTripper, body *onceBody) (*http.Response, error) {
	b.acquire()
	var begun atomic.Bool // the replica has received the request
	trace := &httptrace.ClientTrace{WroteHeaders: func() { begun.Store(true) }}
	out, at := r.WithContext(httptrace.WithClientTrace(r.Context(), trace)), *r.URL // the copy shares the header, which transports do not change
	at.Host, out.URL = b.name, &at
	if r.Body != nil {
		out.Body = body
	}
	res, err := via.RoundTrip(out)
	if err == nil && isIdempotent(r) && r.Method != http.MethodHead && res.ContentLength > 0 && res.ContentLength <= maxBufferedResponse {
		whole := make([]byte, res.ContentLength)
		_, err = io.ReadFull(res.Body, whole)
		err = errors.Join(err, res.Body.Close())
		res.Body = io.NopCloser(bytes.NewReader(whole))
	}
	if err != nil {
		b.release()
		if r.Context().Err() != nil || body.readFailed.Load() {
			return nil, err
		}
		if begun.Load() {
			if late := g.timeoutError(b, err); late != nil {
				return nil, late // the replica is slow, not failed
			}
		}
		b.markFailed()
		return nil, err
	}
	b.markHealthy()
	if both, ok := res.Body.(io.ReadWriteCloser); ok { // after an upgrade the body must stay writable
		res.Body = &backendStream{both, backendBody{both, b, atomic.Bool{}}}
	} else {
		res.Body = &backendBody{ReadCloser: res.Body, backend: b}
	}
	return res, nil
}

// onceBody is a request body that records whether it was read. Close does nothing, so that the body
// stays open for a retry; the HTTP server closes it.
type onceBody struct {
	io.ReadCloser
	wasRead    atomic.Bool
	readFailed atomic.Bool // reading from the client failed
}

func (b *onceBody) Read(p []byte) (int, error) {
	b.wasRead.Store(true)
	n, err := b.ReadCloser.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		b.readFailed.Store(true)
	}
	return n, err
}

func (b *onceBody) Close() error { return nil }

// backendBody is a response body that keeps its backend in use until it is closed.
type backendBody struct {
	io.ReadCloser
	backend *backend
	closed  atomic.Bool
}

func (b *backendBody) Close() error {
	err := b.ReadCloser.Close()
	if b.closed.CompareAndSwap(false, true) {
		b.backend.release()
	}
	return err
}

// backendStream is a backendBody for an upgraded connection.
type backendStream struct {
	io.ReadWriteCloser
	used backendBody
}

func (s *backendStream) Close() error { return s.used.Close() }

// stallLimitedBody is a request body with a timeout for each read.
type stallLimitedBody struct {
	io.ReadCloser
	rc    *http.ResponseController
	stall time.Duration

	mu    sync.Mutex
	ended bool // the handler has returned; a transport may still read
}

func (b *stallLimitedBody) setDeadline(t time.Time) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ended {
		return http.ErrBodyReadAfterClose
	}
	return b.rc.SetReadDeadline(t)
}

// finish runs when the handler returns. The server gets one stall timeout to drain the body.
func (b *stallLimitedBody) finish() {
	// Setting the deadline fails only on a broken connection.
	_ = b.setDeadline(time.Now().Add(b.stall))
	b.mu.Lock()
	defer b.mu.Unlock()
	b.ended = true
}

func (b *stallLimitedBody) Read(p []byte) (int, error) {
	if err := b.setDeadline(time.Now().Add(b.stall)); err != nil {
		return 0, err
	}
	n, err := b.ReadCloser.Read(p)
	// The timeout does not run between reads.
	over := b.setDeadline(time.Time{})
	if err == nil {
		err = over
	}
	return n, err
}

// Close leaves the body to the server. ReverseProxy calls it before finish, and would wait for the rest without a timeout.
func (b *stallLimitedBody) Close() error { return nil }

// stallLimitedWriter is a response writer with a timeout for each write.
type stallLimitedWriter struct {
	http.ResponseWriter
	rc    *http.ResponseController
	stall time.Duration
}

func (w *stallLimitedWriter) withDeadline(write func() error) error {
	if err := w.rc.SetWriteDeadline(time.Now().Add(w.stall)); err != nil {
		return err
	}
	err := write()
	over := w.rc.SetWriteDeadline(time.Time{})
	if err == nil {
		err = over
	}
	return err
}

func (w *stallLimitedWriter) Write(p []byte) (n int, err error) {
	err = w.withDeadline(func() (err error) {
		n, err = w.ResponseWriter.Write(p)
		return err
	})
	return n, err
}

// FlushError is called by http.ResponseController.
func (w *stallLimitedWriter) FlushError() error { return w.withDeadline(w.rc.Flush) }

// Unwrap is called by http.ResponseController.
func (w *stallLimitedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// AnswerLimit is the key in formd's configuration that sets [Limits.Answer].
const AnswerLimit = "ingress-timeout"

// drainLimit names [Limits.Drain] in logs. It is not configurable.
const drainLimit = "drain"

// limitError means that a time limit expired while a replica was handling a request.
type limitError struct {
	name  string
	after time.Duration
}

// Error returns the text that is also sent to the client.
func (e *limitError) Error() string {
	if e.name == drainLimit {
		return fmt.Sprintf("the replica was replaced, and did not finish this request within %v", e.after)
	}
	return fmt.Sprintf("the replica did not begin its answer within %v (%s)", e.after, e.name)
}

// timeoutError returns a *limitError if a time limit caused err, and otherwise nil.
func (g *Ingress) timeoutError(b *backend, err error) error {
	var undialled *dialError
	var timeout net.Error
	switch {
	case b.hasDrainTimedOut():
		return &limitError{drainLimit, g.cfg.Limits.Drain}
	case !errors.As(err, &undialled) && errors.As(err, &timeout) && timeout.Timeout():
		return &limitError{AnswerLimit, g.cfg.Limits.Answer}
	}
	return nil
}
