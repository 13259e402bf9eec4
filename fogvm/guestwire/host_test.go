package guestwire

import (
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/yamux"
)

// hostileGuest connects a host to a guest that sends a valid hello and then misbehaves.
func hostileGuest(t *testing.T, then func(session *yamux.Session, control net.Conn)) *Conn {
	t.Helper()
	host, guest := net.Pipe()
	go func() {
		if _, err := guest.Write(preambleBytes()); err != nil {
			return
		}
		if err := readPreamble(guest); err != nil {
			return
		}
		session, err := yamux.Server(guest, MuxConfig())
		if err != nil {
			return
		}
		control, err := session.Accept()
		if err != nil {
			return
		}
		if err := WriteJSON(control, toHost{Hello: &Info{Version: Version}}); err != nil {
			return
		}
		then(session, control)
	}()
	c, err := Connect(t.Context(), host)
	check(t, err)
	t.Cleanup(func() {
		c.Close()
		guest.Close()
	})
	return c
}

// Every send returns, even when the guest's control stream is full.
func TestSendTimesOutIfGuestDoesNotRead(t *testing.T) {
	c := hostileGuest(t, func(*yamux.Session, net.Conn) {})
	c.timeout = 50 * time.Millisecond
	key := strings.Repeat("k", 64<<10)
	sent := make(chan int, 1)
	go func() {
		n := 0
		for c.Authorize([]string{key}) == nil {
			n++
		}
		sent <- n
	}()
	select {
	case n := <-sent:
		if n == 0 {
			t.Error("the very first send failed")
		}
	case <-time.After(10 * time.Second):
		t.Fatal("a send to a guest that does not read blocked for 10 s")
	}
	start := time.Now()
	if err := c.Power(Power{}); err == nil || time.Since(start) > time.Second {
		t.Errorf("send after a partly written message: got %v in %s, want an immediate error", err, time.Since(start))
	}
}
