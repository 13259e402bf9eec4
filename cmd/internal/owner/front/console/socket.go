package console

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gorilla/websocket"

	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

// writeTimeout ends the socket of a page that has stopped reading.
const writeTimeout = 30 * time.Second

// closeSawEnd is the code with which a page closes its socket after the last frame. No browser sends it by itself.
const closeSawEnd = 4000

// upgrader accepts every origin, because checkAccess has checked it.
var upgrader = websocket.Upgrader{Subprotocols: []string{subprotocol}, EnableCompression: true, CheckOrigin: func(*http.Request) bool { return true }}

// serveSocket serves a route that lasts. Browsers allow only six HTTP connections to a server, but
// hundreds of WebSockets.
//
// The page first sends the route's input. The console sends Frames. A terminal also carries binary
// messages both ways, and the page sends each new route.Size.
func (c *Console) serveSocket(rt route.Route) func(http.ResponseWriter, *http.Request, *session) {
	return func(w http.ResponseWriter, r *http.Request, s *session) {
		c.withSocket(w, r, s, func(open context.Context, page *socket, input []byte) {
			call := route.Call{Input: input, Send: func(v any) error { return page.send(Frame{Result: v}) }, Terminal: page.startReading(open, rt.Kind)}
			ctx, record := open, func(Frame) {}
			if rt.Kind == route.KindAction { // a closed tab must not leave a change half applied
				a := newAction(r.URL.Query().Get("title"))
				ctx, record = c.lifetime, a.add
				if a.title != "" { // no other page should hear of the rest, such as the making of a plan
					c.serving.Go(func() { c.abandonUnlessSeen(open, page, a) })
					defer func() { <-open.Done() }() // the page closes the socket
				}
			}
			ctx = progress.WithObserver(ctx, func(e progress.Event) {
				f := Frame{Progress: describeProgress(e)}
				record(f)
				if err := page.send(f); err != nil {
					c.cfg.Logger.Debug("send progress to a page", "err", err)
				}
			})
			last := lastFrame(c.call(ctx, rt, call))
			record(last)
			c.sendLast(page, rt.Name, last)
		})
	}
}

func (c *Console) sendLast(page *socket, route string, f Frame) {
	if err := page.send(f); err != nil {
		c.cfg.Logger.Debug("send a result to a page", "route", route, "err", err)
	}
}

// withSocket accepts a WebSocket, and calls serve with its first message. open ends with the socket or its session.
func (c *Console) withSocket(w http.ResponseWriter, r *http.Request, s *session, serve func(open context.Context, page *socket, input []byte)) {
	c.serving.Add(1)
	defer c.serving.Done()
	conn, err := upgrader.Upgrade(w, r, nil)
	if err != nil {
		return // Upgrade has answered
	}
	open, end := context.WithCancel(c.lifetime)
	defer end()
	defer context.AfterFunc(s.open, end)()
	context.AfterFunc(open, func() {
		if err := conn.Close(); err != nil {
			c.cfg.Logger.Debug("close a page's socket", "err", err)
		}
	})
	conn.SetReadLimit(maxInput)
	if _, input, err := conn.ReadMessage(); err == nil { // otherwise the page is gone, and nothing has begun
		serve(open, &socket{conn: conn, end: end}, input)
	}
}

// socket is the connection to a page. Its methods are safe for concurrent use.
type socket struct {
	conn    *websocket.Conn
	end     context.CancelFunc
	writeMu sync.Mutex
	sawEnd  atomic.Bool // the page has confirmed the last frame
}

func (s *socket) send(f Frame) error {
	text, err := json.Marshal(f)
	if err != nil {
		return err
	}
	return s.writeMessage(websocket.TextMessage, text)
}

// Write sends a terminal's output.
func (s *socket) Write(b []byte) (int, error) {
	if err := s.writeMessage(websocket.BinaryMessage, b); err != nil {
		return 0, err
	}
	return len(b), nil
}

func (s *socket) writeMessage(kind int, b []byte) error {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	err := s.conn.SetWriteDeadline(time.Now().Add(writeTimeout))
	if err == nil {
		err = s.conn.WriteMessage(kind, b)
	}
	if err != nil {
		s.end()
	}
	return err
}

// startReading passes the page's messages to the returned Screen, and ends the socket when the page closes it.
func (s *socket) startReading(open context.Context, kind route.Kind) route.Screen {
	typed, keyboard := io.Pipe()
	resized := make(chan route.Size, 1)
	context.AfterFunc(open, func() { keyboard.CloseWithError(io.EOF) })
	go func() {
		defer s.end()
		for {
			format, b, err := s.conn.ReadMessage()
			if err != nil || kind != route.KindTerminal {
				s.sawEnd.Store(websocket.IsCloseError(err, closeSawEnd))
				return
			}
			if format == websocket.BinaryMessage {
				if _, err := keyboard.Write(b); err != nil {
					return
				}
				continue
			}
			var size route.Size
			if json.Unmarshal(b, &size) != nil {
				return
			}
			select { // only the latest size matters
			case <-resized:
			default:
			}
			resized <- size
		}
	}()
	return route.Screen{ReadWriter: struct {
		io.Reader
		io.Writer
	}{typed, s}, Resized: resized}
}
