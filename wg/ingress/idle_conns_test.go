package ingress

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/testwait"
)

func TestIdleConnectionMakesWayForANewVisitor(t *testing.T) {
	t.Parallel()
	f := run(t, replicas{"a": serveReplica(t, "a", echoHandler("a"))}, func(c *Config) { c.Limits.Conns = 2 })
	f.serves("web.test", 80, "a")
	ask := func(c net.Conn, text string) error {
		if _, err := fmt.Fprint(c, text); err != nil {
			return err
		}
		answer, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err == nil {
			_, err = io.ReadAll(answer.Body)
		}
		return err
	}
	const get = "GET / HTTP/1.1\r\nHost: web.test\r\n\r\n"
	busy, idle := dialWithDeadline(t, f.address), dialWithDeadline(t, f.address)
	err := errors.Join(ask(busy, get), ask(idle, get))
	if _, sendErr := fmt.Fprint(busy, "POST / HTTP/1.1\r\nHost: web.test\r\nContent-Length: 2\r\n\r\nx"); err != nil || sendErr != nil {
		t.Fatal(err, sendErr)
	}
	testwait.Until(t, 20*leastIdle, "a new visitor is served", func() bool { return ask(dialWithDeadline(t, f.address), get) == nil })
	if busyErr, idleErr := ask(busy, "y"), ask(idle, get); busyErr != nil || idleErr == nil {
		t.Errorf("the upload ends with %v, and the idle connection with %v", busyErr, idleErr)
	}
}

func TestUploadNeverUsesAConnectionThatItsAppMayBeClosing(t *testing.T) {
	t.Parallel()
	r := listenReplica(t, "a")
	var closed atomic.Int32
	app := &http.Server{Handler: echoHandler("a"), ConnState: func(_ net.Conn, state http.ConnState) {
		if state == http.StateClosed {
			closed.Add(1)
		}
	}}
	go func() { _ = app.Serve(r.l) }() // ends with Close
	defer app.Close()
	f := run(t, replicas{"a": r}, nil)
	f.serves("web.test", 80, "a")
	f.get("web.test", "/")
	if _, _, err := f.request(f.client, http.MethodPost, "web.test", "/", "an order"); err != nil || r.dialled() != 2 {
		t.Fatalf("%d connections (%v)", r.dialled(), err)
	}
	testwait.Until(t, usualIdle/2, "the ingress closes the upload's connection", func() bool { return closed.Load() == 1 })
}

func TestIdleConnectionIsClosedForANewOneWhileMemoryIsShort(t *testing.T) {
	t.Parallel()
	f := run(t, nil, func(c *Config) { c.IsCrowded = func(open int) bool { return open > 1 } })
	idle, closed := dialWithDeadline(t, f.address), make(chan error, 1)
	go func() {
		_, sendErr := fmt.Fprint(idle, "GET / HTTP/1.1\r\nHost: web.test\r\n\r\n")
		_, err := io.ReadAll(idle)
		closed <- errors.Join(sendErr, err)
	}()
	testwait.Until(t, time.Minute, "the idle connection ends", func() bool { return dialWithDeadline(t, f.address).Close() == nil && len(closed) > 0 })
	if err := <-closed; err != nil {
		t.Error(err)
	}
}
