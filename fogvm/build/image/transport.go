package image

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const maxRedirects = 10

var (
	errLargeAnswer = checkDocumentSize("its manifest or another answer of the registry", maxDocument+1)
	errRedirects   = errors.New("too many redirects")
)

// networkError is an ErrUnreachable. It omits the URL, which may contain a token.
type networkError struct {
	host  string
	cause error
}

func (e *networkError) Error() string {
	return fmt.Sprintf("%v: %s: %v", ErrUnreachable, e.host, e.cause)
}
func (e *networkError) Unwrap() []error { return []error{ErrUnreachable, e.cause} }

// checkedTransport carries all requests of one pull, also those to token services and blob storage.
// It decides which hosts may be contacted, and how. It limits idle time, redirects, and the size of
// all responses except blobs, whose size the manifest declares.
//
// Even a pull without a password needs TLS, because anybody on the path could answer for a tag with another image.
// go-containerregistry's own client falls back to HTTP for all private addresses, refuses token services and
// storage there, and ignores Retry-After. So only its exchange of tokens is used.
type checkedTransport struct {
	registry        *url.URL
	insecure        HostList
	settingsProblem error // why the list may lack entries
	stall           time.Duration
	dial            func(ctx context.Context, network, address string) (net.Conn, error) // nil, except in tests
	answered        atomic.Bool                                                          // some request got a response

	mu    sync.Mutex
	hosts map[string]*hostTransport
}

// hostTransport has the certificates of one host.
type hostTransport struct {
	http.Transport
	problem error // why certificates may be missing
}

// isInsecure reports whether the user waived TLS for u. Waiving it for a registry includes the hosts
// that the registry names, because anybody on the path could name others.
func (t *checkedTransport) isInsecure(u *url.URL) bool {
	return t.insecure.includes(t.registry) || t.insecure.includes(u)
}

func (t *checkedTransport) allowsPlain(u *url.URL) bool {
	return isLoopback(u.Hostname()) || t.isInsecure(u)
}

func (t *checkedTransport) refuse(u *url.URL, reason string) error {
	if t.settingsProblem != nil {
		reason += fmt.Sprintf(" (%v)", t.settingsProblem)
	}
	return &InsecureError{u.Host, reason}
}

// numericHost matches an address in any spelling that resolvers accept, such as 127.1.
var numericHost = regexp.MustCompile(`(?i)(^|\.)([0-9]+|0x[0-9a-f]*)\.?$`)

// checkDestination refuses a request that would reveal a login, or that a registry could use to
// reach hosts behind the user's firewall. Blobs may travel unencrypted, as their digests are known.
// A public registry may still refer to a name that resolves to a private address; company networks need that.
func (t *checkedTransport) checkDestination(req *http.Request, isBlob bool) error {
	u := req.URL
	if u.Scheme == "http" && !t.allowsPlain(u) {
		if req.Header.Get("Authorization") != "" || req.Body != nil {
			return t.refuse(u, "asks for the login over plain HTTP, which would send the password unencrypted")
		}
		if !isBlob {
			return t.refuse(u, "is to be contacted over plain HTTP, so anybody on the way could replace the image")
		}
	}
	if u.Hostname() == t.registry.Hostname() || t.insecure.includes(u) {
		return nil
	}
	switch address, err := netip.ParseAddr(u.Hostname()); {
	case err != nil && !numericHost.MatchString(u.Hostname()) && !isLocalhost(u.Hostname()):
	case isLocalhost(u.Hostname()) || isPrivate(address):
		if !t.isRegistryPrivate(req.Context()) {
			return t.refuse(u, "is a private address, and the public registry "+t.registry.Host+" refers to it")
		}
	case !address.IsGlobalUnicast():
		return t.refuse(u, "is not an ordinary address, and "+t.registry.Host+" refers to it")
	}
	return nil
}

func (t *checkedTransport) isRegistryPrivate(ctx context.Context) bool {
	if isLoopback(t.registry.Hostname()) || t.insecure.includes(t.registry) {
		return true
	}
	addresses, err := net.DefaultResolver.LookupNetIP(ctx, "ip", t.registry.Hostname())
	return err == nil && slices.ContainsFunc(addresses, isPrivate)
}

func (t *checkedTransport) transportFor(u *url.URL) *hostTransport {
	t.mu.Lock()
	defer t.mu.Unlock()
	if h := t.hosts[u.Host]; h != nil {
		return h
	}
	h := &hostTransport{
		Proxy: http.ProxyFromEnvironment, ForceAttemptHTTP2: true, DisableCompression: true, IdleConnTimeout: time.Minute,
		TLSClientConfig: &tls.Config{InsecureSkipVerify: t.isInsecure(u)},
		// A request that stalls on a dead connection must not be repeated on the same one.
		HTTP2: &http.HTTP2Config{SendPingTimeout: t.stall / 2, PingTimeout: t.stall / 2}}
	if t.dial != nil {
		h.Proxy, h.DialContext = nil, t.dial
	} else if isLocalhost(u.Hostname()) { // a proxy or a name server could lead a password elsewhere
		h.Proxy = nil
		h.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, "localhost"+address[strings.LastIndexByte(address, ':'):])
		}
	}
	for _, host := range slices.Compact([]string{u.Host, normalizeHost(t.registry.Host)}) {
		h.problem = errors.Join(h.problem, loadCertificates(h.TLSClientConfig, host))
	}
	t.hosts[u.Host] = h
	return h
}

func (t *checkedTransport) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, h := range t.hosts {
		h.CloseIdleConnections()
	}
}

func (t *checkedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	first := req
	for hops := 0; first.Response != nil; hops++ {
		first = first.Response.Request
		if hops == maxRedirects {
			return nil, &networkError{req.URL.Host, errRedirects}
		}
	}
	isBlob := first.URL.Host == t.registry.Host && path.Base(path.Dir(first.URL.Path)) == "blobs"
	if err := t.checkDestination(req, isBlob); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancelCause(req.Context())
	b := &checkedBody{stall: t.stall, req: req.Clone(ctx), cancel: cancel}
	b.req.Header.Set("User-Agent", "formation")
	b.timer = time.AfterFunc(t.stall, func() { cancel(fmt.Errorf("timed out: no data for %v", t.stall)) })
	defer b.timer.Stop()
	host := t.transportFor(req.URL)
	resp, err := host.RoundTrip(b.req)
	if err != nil {
		defer cancel(nil)
		untrusted, isUntrusted := errors.AsType[*tls.CertificateVerificationError](err)
		if isUntrusted {
			err = untrusted.Err
		}
		if host.problem != nil {
			err = fmt.Errorf("%w; %v", err, host.problem)
		}
		if isUntrusted {
			return nil, &CertificateError{req.URL.Host, err}
		}
		return nil, b.wrapError(err)
	}
	t.answered.Store(true)
	b.unlimited = isBlob && (resp.StatusCode == http.StatusOK || resp.StatusCode == http.StatusPartialContent)
	b.body, resp.Body = resp.Body, b
	return resp, nil
}

type checkedBody struct {
	req       *http.Request
	body      io.ReadCloser
	stall     time.Duration
	timer     *time.Timer // runs only while waiting for the registry
	cancel    context.CancelCauseFunc
	unlimited bool
	read      int64
}

func (b *checkedBody) Read(p []byte) (int, error) {
	b.timer.Reset(b.stall)
	defer b.timer.Stop()
	n, err := b.body.Read(p)
	b.read += int64(n)
	switch {
	case !b.unlimited && b.read > maxDocument:
		return 0, errLargeAnswer
	case err == nil || err == io.EOF:
		return n, err
	}
	return n, b.wrapError(err)
}

func (b *checkedBody) wrapError(err error) error {
	return &networkError{b.req.URL.Host, cmp.Or(context.Cause(b.req.Context()), err)}
}

func (b *checkedBody) Close() error {
	defer b.cancel(nil)
	return b.body.Close()
}
