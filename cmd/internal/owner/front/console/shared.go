package console

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/wakeup"
)

// reopenPause is the time between the end of a shared stream and its next start.
const reopenPause = time.Second

// sharedStream runs a route once for all pages, and for as long as the console does. So a page that opens
// gets the present result at once, and further tabs cost the node nothing.
type sharedStream struct {
	route route.Route

	mu      sync.Mutex
	latest  *Frame        // nil before the first result
	changed chan struct{} // closed when latest changes
}

func newSharedStream(rt route.Route) *sharedStream {
	return &sharedStream{route: rt, changed: make(chan struct{})}
}

func (s *sharedStream) set(f Frame) {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.changed)
	s.latest, s.changed = &f, make(chan struct{})
}

func (s *sharedStream) get() (*Frame, <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.latest, s.changed
}

// runShared starts the stream again after each end. Until its next result, pages get the error of that end.
func (c *Console) runShared(ctx context.Context, s *sharedStream) {
	ctx = progress.WithObserver(ctx, func(e progress.Event) {
		c.cfg.Logger.Debug("a stream reports", "route", s.route.Name, "text", e.Text)
	})
	call := route.Call{Input: []byte("{}"), Send: func(v any) error {
		s.set(Frame{Result: v})
		return nil
	}}
	for {
		end := lastFrame(c.call(ctx, s.route, call))
		if ctx.Err() != nil {
			return // the pages lose their sockets, and so learn that form ui has stopped
		}
		s.set(end)
		wakeup.Sleep(ctx, reopenPause)
	}
}

// serveShared sends a page the latest result of a stream, at once and after each change. A slow page skips results.
func (c *Console) serveShared(s *sharedStream) func(http.ResponseWriter, *http.Request, *session) {
	return func(w http.ResponseWriter, r *http.Request, session *session) {
		c.withSocket(w, r, session, func(open context.Context, page *socket, _ []byte) {
			page.startReading(open, s.route.Kind)
			for {
				f, changed := s.get()
				if f != nil && (page.send(*f) != nil || f.Done) { // an error means that the page is gone
					return
				}
				if !wakeup.Wait(open, changed) {
					return
				}
			}
		})
	}
}
