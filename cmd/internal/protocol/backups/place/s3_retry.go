package place

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/wakeup"
)

// ErrUnavailable means that a store has failed for a reason that may pass.
var ErrUnavailable = errors.New("the store is unavailable")

// The kinds of this package's notes.
const (
	KindTrouble   progress.Kind = "store-trouble" // a request has failed repeatedly, and goes on
	KindRecovered progress.Kind = "store-recovered"
)

const (
	// patience is how long a request is repeated. A store that has never answered gets only quickTries:
	// its address is probably wrong.
	patience   = 10 * time.Minute
	quickTries = 4
	firstPause = 250 * time.Millisecond
	maxPause   = 15 * time.Second
	// tryTimeout ends a try that makes too little progress. It allows 20 KB/s for all transfers together.
	tryTimeout   = 30 * time.Minute
	stallTimeout = time.Minute // ends one that makes none
)

// codesWorthATry come with a status that usually is final. After the last two, the library knows the right region.
var codesWorthATry = []string{"RequestTimeout", "AuthorizationHeaderMalformed", "InvalidRegion"}

// verdict is what the transport has seen of one try. The library hides it.
type verdict struct {
	mayPass    bool
	retryAfter time.Duration
}

type verdictKey struct{}

// repeat calls try until it succeeds, fails for good, or has used up its patience. failures counts the earlier tries.
func (s *S3) repeat(ctx context.Context, try func(ctx context.Context, failures int) error) error {
	var since time.Time
	for failures := 0; ; failures++ {
		var seen verdict
		once, cancel := context.WithTimeout(context.WithValue(ctx, verdictKey{}, &seen), tryTimeout)
		err := try(once, failures)
		cancel()
		if err == nil && s.isTroubled.Swap(false) {
			progress.Note(ctx, KindRecovered, "%s works again", s.client.EndpointURL())
		}
		isWorthATry := failures < quickTries-1 && slices.Contains(codesWorthATry, minio.ToErrorResponse(err).Code)
		if err = s.explain(err); err == nil || ctx.Err() != nil || !seen.mayPass && !isWorthATry {
			return err
		}
		if failures == 0 {
			since = time.Now()
		}
		if time.Since(since)+seen.retryAfter > patience || failures == quickTries-1 && !s.hasAnswered.Load() {
			return fmt.Errorf("%w: %v", ErrUnavailable, err)
		}
		if failures >= quickTries-1 && !s.isTroubled.Swap(true) {
			progress.Note(ctx, KindTrouble, "%v; trying again for up to %.0f minutes", err, patience.Minutes())
		}
		pause := min(firstPause<<min(failures, 10), maxPause)
		wakeup.Sleep(ctx, max(seen.retryAfter, pause/2+rand.N(pause/2)))
		if ctx.Err() != nil {
			return fmt.Errorf("%v (%w)", err, ctx.Err())
		}
	}
}

// watchedTransport fills in the verdict of each request. It also keeps a hostile server from filling the memory.
type watchedTransport struct{ *S3 }

func (t watchedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	seen, ok := r.Context().Value(verdictKey{}).(*verdict)
	if !ok {
		seen = &verdict{}
	}
	resp, err := t.transport.RoundTrip(r)
	if err != nil {
		_, isRefused := errors.AsType[refusedAddress](err)
		_, isUntrusted := errors.AsType[*tls.CertificateVerificationError](err)
		seen.mayPass = !isRefused && !isUntrusted
		return nil, err
	}
	t.hasAnswered.Store(true)
	if version := resp.Header.Get("X-Amz-Version-Id"); version != "" && version != "null" {
		t.isVersioned.Store(true)
	}
	*seen = verdict{mayPass(resp.StatusCode), parseRetryAfter(resp.Header.Get("Retry-After"))}
	limit := int64(maxResponse)
	if r.Method != http.MethodGet || r.URL.RawQuery != "" {
		limit = maxListPage
	}
	resp.Body = http.MaxBytesReader(nil, watchedBody{resp.Body, seen}, limit)
	return resp, nil
}

func mayPass(status int) bool {
	return status == http.StatusRequestTimeout || status == http.StatusTooManyRequests ||
		status >= 500 && status != http.StatusNotImplemented && status != http.StatusInsufficientStorage
}

// parseRetryAfter reads seconds or a date. Anything else is 0.
func parseRetryAfter(header string) time.Duration {
	if date, err := http.ParseTime(header); err == nil {
		return max(time.Until(date), 0)
	}
	seconds, err := strconv.ParseUint(header, 10, 32)
	if err != nil {
		return 0
	}
	return time.Duration(seconds) * time.Second
}

// refusedAddress is the error of OpenS3's checkAddress.
type refusedAddress struct{ error }

func (r refusedAddress) Unwrap() error { return r.error }

type watchedBody struct {
	io.ReadCloser
	seen *verdict
}

func (b watchedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err != nil && err != io.EOF {
		b.seen.mayPass = true
	}
	return n, err
}

// watchedConn fails once nothing has moved in either direction for stallTimeout.
type watchedConn struct{ net.Conn }

func (c watchedConn) Read(p []byte) (int, error) {
	if err := c.SetDeadline(time.Now().Add(stallTimeout)); err != nil {
		return 0, err
	}
	return c.Conn.Read(p)
}

func (c watchedConn) Write(p []byte) (int, error) {
	if err := c.SetDeadline(time.Now().Add(stallTimeout)); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}
