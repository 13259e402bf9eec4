package download

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	maxSize      = 1 << 30 // about ten times the largest file
	maxAttempts  = 4       // in a row that bring no new byte
	maxRedirects = 10
)

// patience says how long a download waits.
type patience struct {
	silence time.Duration // for the next byte
	pause   time.Duration // between attempts
}

func (p patience) orDefault() patience {
	return cmp.Or(p, patience{silence: 30 * time.Second, pause: time.Second})
}

// brokenError is a failure of the network or the server, which may pass.
type brokenError struct{ error }

func (e *brokenError) Unwrap() error { return e.error }

var (
	errUnprotected = errors.New("anybody on the way could change it, because the address is not https")
	errSilent      = errors.New("the server stopped sending")
)

func isURL(place string) bool {
	return strings.HasPrefix(place, "https://") || strings.HasPrefix(place, "http://")
}

// redact hides the password in a URL.
func redact(place string) string {
	if u, err := url.Parse(place); err == nil && isURL(place) {
		return u.Redacted()
	}
	return place
}

// isProtected reports whether nobody between this machine and the server can change an answer.
func isProtected(u *url.URL) bool {
	ip, err := netip.ParseAddr(u.Hostname())
	return u.Scheme == "https" || u.Hostname() == "localhost" || err == nil && ip.IsLoopback()
}

func newRequest(ctx context.Context, place, name string) (*http.Request, error) {
	u, err := url.Parse(place)
	if err != nil {
		return nil, errors.Unwrap(err) // without the URL, which may have a password
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.JoinPath(name).String(), nil)
	if err == nil {
		req.Header.Set("Accept-Encoding", "identity") // so that offsets count the file's own bytes
	}
	return req, err
}

func openSums(ctx context.Context, place string) (io.ReadCloser, error) {
	req, err := newRequest(ctx, place, sumsFile)
	if err != nil {
		return nil, err
	}
	if !isProtected(req.URL) {
		return nil, errUnprotected
	}
	res, err := send(&http.Client{CheckRedirect: checkSumsRedirect}, req)
	if err != nil {
		return nil, err
	}
	return res.Body, nil
}

func checkSumsRedirect(next *http.Request, via []*http.Request) error {
	switch {
	case len(via) >= maxRedirects:
		return errors.New("too many redirects")
	case !isProtected(next.URL), via[len(via)-1].URL.Scheme == "https" && next.URL.Scheme != "https":
		return errUnprotected
	}
	return nil
}

// send returns an answer with the file or a range of it, or one that refuses the requested range.
func send(client *http.Client, req *http.Request) (*http.Response, error) {
	res, err := client.Do(req)
	if errors.Is(err, errUnprotected) {
		return nil, errUnprotected
	} else if failed, ok := errors.AsType[*url.Error](err); ok {
		return nil, &brokenError{failed.Err}
	} else if err != nil {
		return nil, err
	}
	code := res.StatusCode
	err = fmt.Errorf("the server answers %d %s", code, http.StatusText(code))
	switch {
	case code == http.StatusOK, req.Header.Get("Range") != "" && (code == http.StatusPartialContent || code == http.StatusRequestedRangeNotSatisfiable):
		return res, nil
	case code == http.StatusNotFound, code == http.StatusGone:
		err = ErrMissing
	case code >= http.StatusInternalServerError, code == http.StatusTooManyRequests:
		err = &brokenError{err}
	}
	res.Body.Close()
	return nil, err
}

// download puts a file into the cache, and removes that of any other release.
func (r *Release) download(ctx context.Context, place string, item Item, name, sum string) (File, error) {
	task := progress.Start(ctx, KindDownload, "downloading "+name)
	defer task.Done()
	dir := filepath.Join(r.CacheDir, item.folder)
	lock, err := lockFolder(ctx, dir)
	if err != nil {
		return File{}, err
	}
	defer lock.Close()
	path, part := filepath.Join(dir, name), filepath.Join(dir, sum+".part")
	if f, err := checkFile(path, sum); err == nil {
		return f, nil
	}
	t := transfer{place: place, name: name, part: part, task: task, patience: r.patience.orDefault()}
	f, err := t.complete(ctx, sum)
	if errors.Is(err, errDamaged) && t.hasResumed { // the earlier bytes may be the wrong ones
		f, err = t.complete(ctx, sum)
	}
	if err != nil {
		return File{}, err
	}
	f.Path = path
	if err := os.Rename(part, path); err != nil {
		return File{}, err
	}
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if e.Name() != name {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	return f, err
}

// lockFolder creates dir, and waits until no other download uses it. Closing the result unlocks it.
func lockFolder(ctx context.Context, dir string) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	for {
		err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			return f, nil
		}
		if !errors.Is(err, syscall.EWOULDBLOCK) || !wakeup.Sleep(ctx, 50*time.Millisecond) {
			f.Close()
			return nil, fmt.Errorf("lock %s: %w", dir, cmp.Or(ctx.Err(), err))
		}
	}
}

// transfer downloads one file into the file part.
type transfer struct {
	place, name, part string
	task              *progress.Step
	patience          patience
	hasResumed        bool
}

// complete gets what the part lacks, and checks the whole. It removes a part that is wrong.
func (t *transfer) complete(ctx context.Context, sum string) (File, error) {
	var most int64
	for attempt := 1; ; attempt++ {
		size, err := t.appendRest(ctx)
		if err == nil {
			break
		}
		if size > most {
			most, attempt = size, 0
		}
		if _, isBroken := errors.AsType[*brokenError](err); !isBroken || attempt == maxAttempts || !wakeup.Sleep(ctx, t.patience.pause) {
			return File{}, err
		}
	}
	f, err := checkFile(t.part, sum)
	if errors.Is(err, errDamaged) {
		err = errors.Join(err, os.Remove(t.part))
	}
	return f, err
}

// appendRest makes one request, and returns the size of the part afterwards.
func (t *transfer) appendRest(ctx context.Context) (size int64, err error) {
	out, err := os.OpenFile(t.part, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return 0, err
	}
	defer func() { err = cmp.Or(err, out.Close()) }()
	if size, err = out.Seek(0, io.SeekEnd); err != nil {
		return 0, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silence := time.AfterFunc(t.patience.silence, func() { cancel(errSilent) })
	defer silence.Stop()
	req, err := newRequest(ctx, t.place, t.name)
	if err != nil {
		return size, err
	}
	if size > 0 {
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-", size))
	}
	res, err := send(http.DefaultClient, req)
	if err != nil {
		return size, err
	}
	defer res.Body.Close()
	switch res.StatusCode {
	case http.StatusRequestedRangeNotSatisfiable: // the part is complete, or too long
		t.hasResumed = true
		return size, nil
	case http.StatusPartialContent:
		t.hasResumed = true
	default:
		if size, err = 0, out.Truncate(0); err != nil {
			return 0, err
		}
	}
	var total int64
	if res.ContentLength >= 0 {
		total = size + min(res.ContentLength, maxSize+1)
	}
	for buf := make([]byte, 256<<10); max(size, total) <= maxSize; {
		n, readErr := res.Body.Read(buf)
		silence.Reset(t.patience.silence)
		if _, err := out.Write(buf[:n]); err != nil {
			return size, err
		}
		size += int64(n)
		t.task.Progress(size, total)
		if errors.Is(readErr, io.EOF) {
			return size, nil
		} else if readErr != nil {
			return size, &brokenError{readErr}
		}
	}
	return size, errors.Join(fmt.Errorf("it is larger than %s", phrase.Bytes(maxSize)), os.Remove(t.part))
}
