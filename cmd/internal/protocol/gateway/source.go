package gateway

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store"
)

// patience says how long a download waits for one block.
type patience struct {
	request    time.Duration // for one attempt
	firstPause time.Duration // doubles after each attempt
	maxPause   time.Duration // also limits Retry-After
	attempts   int
}

// defaultPatience outlasts a gateway's restart of half a minute.
var defaultPatience = patience{request: time.Minute, firstPause: 500 * time.Millisecond, maxPause: 30 * time.Second, attempts: 7}

const (
	maxHeader    = 64 << 10
	maxRedirects = 5
)

// source requests single blocks from one gateway.
type source struct {
	gateway     *url.URL
	client      *http.Client
	patience    patience
	hasAnswered atomic.Bool
}

func newSource(gateway *url.URL, p patience) *source {
	return &source{gateway: gateway, patience: p, client: &http.Client{
		CheckRedirect: checkRedirect,
		Transport: &http.Transport{
			Proxy: http.ProxyFromEnvironment, DialContext: dial, ForceAttemptHTTP2: true,
			MaxIdleConnsPerHost: 8, MaxResponseHeaderBytes: maxHeader, DisableCompression: true,
		},
	}}
}

// dial treats NAME.localhost as localhost (RFC 6761). kubo redirects to such names, and many resolvers
// do not know them.
func dial(ctx context.Context, network, address string) (net.Conn, error) {
	if host, port, err := net.SplitHostPort(address); err == nil && strings.HasSuffix(host, ".localhost") {
		address = net.JoinHostPort("localhost", port)
	}
	return new(net.Dialer).DialContext(ctx, network, address)
}

var errRedirect = errors.New("refused a redirect")

// checkRedirect keeps a gateway from sending requests to plain HTTP services near the user.
func checkRedirect(next *http.Request, via []*http.Request) error {
	first := via[0].URL
	isSameSite := next.URL.Scheme == first.Scheme && (next.URL.Host == first.Host || strings.HasSuffix(next.URL.Host, ".ipfs."+first.Host))
	if len(via) > maxRedirects || !isSameSite && next.URL.Scheme != "https" {
		return fmt.Errorf("%w to %.80q", errRedirect, next.URL.Scheme+"://"+next.URL.Host)
	}
	return nil
}

// statusError is an answer other than a block.
type statusError struct {
	block      cid.Cid
	code       int
	retryAfter time.Duration
}

func (e *statusError) Error() string {
	return fmt.Sprintf("the gateway answers %d %s for block %s", e.code, http.StatusText(e.code), e.block)
}

func (e *statusError) isAbsent() bool {
	return e.code == http.StatusNotFound || e.code == http.StatusGone
}

func (e *statusError) isForbidden() bool {
	return e.code == http.StatusUnauthorized || e.code == http.StatusForbidden || e.code == http.StatusUnavailableForLegalReasons
}

// transportError is a request that got no complete answer.
type transportError struct{ error }

func (e *transportError) Unwrap() error { return e.error }

func (g *source) getBlock(ctx context.Context, c cid.Cid) ([]byte, error) {
	data, _, err := g.get(ctx, c)
	return data, err
}

// get returns a block that is not verified yet, and the headers of the answer.
func (g *source) get(ctx context.Context, c cid.Cid) ([]byte, http.Header, error) {
	pause := g.patience.firstPause
	for attempt := 1; ; attempt, pause = attempt+1, 2*pause {
		data, header, err := g.request(ctx, c)
		asked, mayPass := g.mayPass(err)
		if !mayPass || attempt == g.patience.attempts || ctx.Err() != nil {
			return data, header, err
		}
		if attempt == 3 {
			progress.Note(ctx, KindPull, "%s: %v; trying again", g.gateway.Host, err)
		}
		wakeup.Sleep(ctx, min(max(pause, asked), g.patience.maxPause))
	}
}

// mayPass reports whether another attempt can succeed, and the pause that the gateway asked for. An
// address that has never answered and does not exist is probably mistyped.
func (g *source) mayPass(err error) (asked time.Duration, ok bool) {
	if status, ok := errors.AsType[*statusError](err); ok {
		return status.retryAfter, status.code >= 500 || status.code == http.StatusTooManyRequests || status.code == http.StatusRequestTimeout
	}
	var broken *transportError
	var certificate *tls.CertificateVerificationError
	var name *net.DNSError
	if !errors.As(err, &broken) || errors.As(err, &certificate) || errors.Is(err, errRedirect) || errors.Is(err, http.ErrSchemeMismatch) {
		return 0, false
	}
	return 0, g.hasAnswered.Load() || !errors.As(err, &name) && !errors.Is(err, syscall.ECONNREFUSED) && !errors.Is(err, errSlow)
}

var errSlow = errors.New("no complete answer")

func (g *source) request(ctx context.Context, c cid.Cid) ([]byte, http.Header, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, g.patience.request, fmt.Errorf("%w within %s", errSlow, g.patience.request))
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, g.gateway.JoinPath("ipfs", c.String()).String()+"?format=raw", nil)
	if err != nil {
		return nil, nil, err
	}
	req.Header.Set("Accept", "application/vnd.ipld.raw")
	resp, err := g.client.Do(req)
	if withURL := new(url.Error); errors.As(err, &withURL) {
		err = withURL.Err
	}
	if err != nil {
		return nil, nil, &transportError{err}
	}
	defer resp.Body.Close()
	g.hasAnswered.Store(true)
	if resp.StatusCode != http.StatusOK {
		seconds, _ := strconv.ParseUint(resp.Header.Get("Retry-After"), 10, 16) // a date counts as 0
		return nil, nil, &statusError{c, resp.StatusCode, time.Duration(seconds) * time.Second}
	}
	data, err := io.ReadAll(io.LimitReader(resp.Body, store.MaxChunk+1))
	if err != nil {
		return nil, nil, &transportError{err}
	}
	if len(data) > store.MaxChunk {
		return nil, nil, fmt.Errorf("%w: block %s has more than %d bytes", store.ErrTooLarge, c, store.MaxChunk)
	}
	return data, resp.Header, nil
}
