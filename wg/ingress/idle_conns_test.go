package ingress

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"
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
	for began := time.Now(); ask(dialWithDeadline(t, f.address), get) != nil; time.Sleep(leastIdle / 10) {
		if time.Since(began) > 20*leastIdle {
			t.Fatal("a new visitor stays shut out")
		}
	}
	if busyErr, idleErr := ask(busy, "y"), ask(idle, get); busyErr != nil || idleErr == nil {
		t.Errorf("the upload ends with %v, and the idle connection with %v", busyErr, idleErr)
	}
}
