package serving

import (
	"context"
	"errors"
	"io"
	"net"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// resetDelay lets the last data of a stream arrive, because a reset would overtake it.
const resetDelay = time.Second

// abortConn resets a stream, so that the other side does not mistake partial data for complete.
func abortConn(ctx context.Context, c net.Conn) error {
	stream, ok := c.(interface{ Reset() error })
	if !ok {
		return c.Close()
	}
	wakeup.Sleep(ctx, resetDelay)
	return stream.Reset()
}

// Splice copies both ways until both directions or ctx end. It passes the end of one direction
// on as a half-close. If b breaks, it aborts a.
func Splice(ctx context.Context, a, b net.Conn) {
	stop := context.AfterFunc(ctx, func() {
		_ = a.Close()
		_ = b.Close()
	})
	defer stop()
	var g errgroup.Group
	pipe := func(dst, src net.Conn) (err error) {
		defer panics.Contain(panics.Stream, func(e error) {
			err = e
			defer b.Close()
			a.Close()
		})
		_, err = io.Copy(dst, src)
		if w, ok := dst.(interface{ CloseWrite() error }); ok && err == nil {
			return w.CloseWrite()
		}
		// Without half-close, or after an error, the other direction ends too.
		if err != nil {
			return errors.Join(err, b.Close(), abortConn(ctx, a))
		}
		return errors.Join(a.Close(), b.Close())
	}
	g.Go(func() error { return pipe(a, b) })
	g.Go(func() error { return pipe(b, a) })
	// Either side may break a connection at any time, so the error is not reported.
	_ = g.Wait()
}
