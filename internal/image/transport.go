package image

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path"
	"time"
)

const (
	maxRedirects = 10
	maxResumes   = 3 // of one download
)

var errLargeAnswer = checkDocumentSize("its manifest or another answer of the registry", maxDocument+1)

// networkError is an ErrUnreachable. It omits the URL, which may contain a token.
type networkError struct {
	host  string
	cause error
}

func (e *networkError) Error() string {
	return fmt.Sprintf("%v: %s: %v", ErrUnreachable, e.host, e.cause)
}
func (e *networkError) Unwrap() []error { return []error{ErrUnreachable, e.cause} }

// guardedTransport limits idle time, redirects, and the size of all responses except blobs, whose
// size the manifest declares. It resumes interrupted downloads.
type guardedTransport struct {
	base  http.RoundTripper
	stall time.Duration
}

func (t guardedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	first := req
	for hops := 0; first.Response != nil; hops++ {
		if first = first.Response.Request; hops == maxRedirects {
			return nil, &networkError{req.URL.Host, errors.New("too many redirects")}
		}
	}
	ctx, cancel := context.WithCancelCause(req.Context())
	b := &guardedBody{guardedTransport: t, req: req.WithContext(ctx), cancel: cancel}
	b.timer = time.AfterFunc(t.stall, func() { cancel(fmt.Errorf("timed out: no data for %v", t.stall)) })
	defer b.timer.Stop()
	resp, err := t.base.RoundTrip(b.req)
	if err != nil {
		defer cancel(nil)
		if _, plain := errors.AsType[tls.RecordHeaderError](err); plain {
			return nil, err // if the library also tries HTTP, that error is the one to report
		}
		return nil, b.wrapError(err)
	}
	b.isBlob = resp.StatusCode == http.StatusOK && path.Base(path.Dir(first.URL.Path)) == "blobs"
	b.body, resp.Body = resp.Body, b
	return resp, nil
}

type guardedBody struct {
	guardedTransport
	req     *http.Request
	body    io.ReadCloser
	timer   *time.Timer // runs only while waiting for the registry
	cancel  context.CancelCauseFunc
	isBlob  bool
	read    int64
	resumes int
}

func (b *guardedBody) Read(p []byte) (int, error) {
	b.timer.Reset(b.stall)
	defer b.timer.Stop()
	n, err := b.body.Read(p)
	b.read += int64(n)
	switch {
	case !b.isBlob && b.read > maxDocument:
		return 0, errLargeAnswer
	case err == nil || err == io.EOF:
		return n, err
	case b.isBlob && b.resumeDownload():
		return n, nil
	}
	return n, b.wrapError(err)
}

// resumeDownload asks for the rest of a blob. If that fails, the first error is the one to report.
func (b *guardedBody) resumeDownload() bool {
	if b.resumes++; b.resumes > maxResumes {
		return false
	}
	req := b.req.Clone(b.req.Context())
	req.Header.Set("Range", fmt.Sprintf("bytes=%d-", b.read))
	resp, err := b.base.RoundTrip(req)
	if err != nil {
		return false
	}
	usable := resp.StatusCode == http.StatusPartialContent
	if resp.StatusCode == http.StatusOK { // the server ignored the range, and starts over
		_, err := io.CopyN(writerFunc(func(p []byte) (int, error) {
			b.timer.Reset(b.stall)
			return len(p), nil
		}), resp.Body, b.read)
		usable = err == nil
	}
	if !usable {
		resp.Body.Close()
		return false
	}
	b.body.Close()
	b.body = resp.Body
	return true
}

func (b *guardedBody) wrapError(err error) error {
	return &networkError{b.req.URL.Host, cmp.Or(context.Cause(b.req.Context()), err)}
}

func (b *guardedBody) Close() error {
	defer b.cancel(nil)
	return b.body.Close()
}
