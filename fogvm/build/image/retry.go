package image

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/formthefog/formation/internal/wakeup"
)

const (
	firstDelay = time.Second // doubles with each retry
	maxRetries = 5
	// limitRetries applies to a rate limit without Retry-After, which may last for hours.
	limitRetries = 3
	// maxWaiting limits the sum of the delays for one request.
	maxWaiting = 2 * time.Minute
	// realProgress is how much a download must grow to get its retries back.
	realProgress = 256 << 10
)

// statusError is an unexpected response.
type statusError struct {
	host       string
	code       int
	retryAfter time.Duration // 0: not stated
}

func (e *statusError) Error() string {
	return fmt.Sprintf("%s answers %d %s", e.host, e.code, http.StatusText(e.code))
}

// takeStatusError closes the response.
func takeStatusError(resp *http.Response) error {
	resp.Body.Close()
	return &statusError{normalizeHost(resp.Request.URL.Host), resp.StatusCode, parseRetryAfter(resp.Header)}
}

// parseRetryAfter measures a date against the server's clock, as ours may differ.
func parseRetryAfter(h http.Header) time.Duration {
	if seconds, err := strconv.ParseUint(h.Get("Retry-After"), 10, 32); err == nil {
		return time.Duration(seconds) * time.Second
	}
	at, err := http.ParseTime(h.Get("Retry-After"))
	if err != nil {
		return 0
	}
	now, err := http.ParseTime(h.Get("Date"))
	if err != nil {
		now = time.Now()
	}
	return max(at.Sub(now), 0)
}

func isBusy(code int) bool {
	return code == http.StatusRequestTimeout || code == http.StatusTooManyRequests || code >= 500 && code != http.StatusNotImplemented
}

// retrier counts the failures of one request.
type retrier struct {
	*registry
	retries int
	waited  time.Duration
}

// chooseDelay returns 0 if the request should not be repeated. A registry that has never answered
// gets a retry only if it dropped the connection, so that a typo or a missing network fails at once.
func (r *retrier) chooseDelay(err error) time.Duration {
	delay, limit := r.firstDelay<<r.retries, maxRetries
	if status, ok := errors.AsType[*statusError](err); ok && isBusy(status.code) {
		if status.retryAfter > 0 {
			delay = max(delay, status.retryAfter)
		} else if status.code == http.StatusTooManyRequests {
			limit = limitRetries
		}
	} else if _, ok := errors.AsType[*networkError](err); !ok || errors.Is(err, errRedirects) || speaksNoTLS(err) || isTLSAlert(err) {
		return 0
	} else if !r.transport.answered.Load() {
		if !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) {
			return 0
		}
		limit = limitRetries
	}
	if r.retries >= limit || delay > maxWaiting-r.waited {
		return 0
	}
	return delay
}

func speaksNoTLS(err error) bool {
	_, plain := errors.AsType[tls.RecordHeaderError](err)
	return plain
}

// isTLSAlert reports whether the server ended the handshake, for example for want of a certificate.
func isTLSAlert(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "remote error"
}

// pause waits before the next attempt. It returns err if there is to be none.
func (r *retrier) pause(ctx context.Context, err error) error {
	delay := r.chooseDelay(err)
	if delay == 0 || ctx.Err() != nil {
		return err
	}
	r.retries, r.waited = r.retries+1, r.waited+delay
	if status, ok := errors.AsType[*statusError](err); ok {
		r.notify("%v; trying again in %v", status, delay)
	} else if broken, ok := errors.AsType[*networkError](err); ok {
		r.notify("%s: %v; trying again in %v", broken.host, broken.cause, delay)
	}
	if !wakeup.Sleep(ctx, delay) {
		return ctx.Err()
	}
	return nil
}

func (r *retrier) repeat(ctx context.Context, attempt func() error) error {
	for {
		err := attempt()
		if err == nil {
			return nil
		}
		if err := r.pause(ctx, err); err != nil {
			return err
		}
	}
}

// download reads a blob. After an interruption it asks the registry for the rest, and not the
// storage that the registry redirected to, because signed links expire.
type download struct {
	retrier
	ctx            context.Context
	path           string
	body           io.ReadCloser
	read, failedAt int64
}

func (d *download) open() error {
	header := http.Header{}
	if d.read > 0 {
		header.Set("Range", fmt.Sprintf("bytes=%d-", d.read))
	}
	resp, err := d.send(d.ctx, http.MethodGet, d.path, header)
	if err != nil {
		return err
	}
	switch {
	case resp.StatusCode == http.StatusOK: // the server may ignore the range, and start over
		if _, err := io.CopyN(io.Discard, resp.Body, d.read); err != nil {
			resp.Body.Close()
			return err
		}
	case resp.StatusCode == http.StatusPartialContent && strings.HasPrefix(resp.Header.Get("Content-Range"), fmt.Sprintf("bytes %d-", d.read)):
	case resp.StatusCode == http.StatusRequestedRangeNotSatisfiable && d.read > 0: // only the end of the response was lost
		resp.Body.Close()
		resp.Body = http.NoBody
	default:
		return takeStatusError(resp)
	}
	d.body = resp.Body
	return nil
}

func (d *download) Read(p []byte) (int, error) {
	n, err := d.body.Read(p)
	d.read += int64(n)
	if err == nil || err == io.EOF {
		return n, err
	}
	d.body.Close()
	if d.read-d.failedAt >= realProgress {
		d.retrier, d.failedAt = retrier{registry: d.registry}, d.read
	}
	if err = d.pause(d.ctx, err); err == nil {
		err = d.repeat(d.ctx, d.open)
	}
	return n, d.explainError(err)
}

func (d *download) Close() error { return d.body.Close() }
