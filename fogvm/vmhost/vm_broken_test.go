package vmhost

import (
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/testwait"
)

// halfAnswer is a server that sends one word and keeps the connection open.
const halfAnswer = `
import socket
s = socket.create_server(("0.0.0.0", 8080))
held = []
while True:
    c, _ = s.accept()
    c.sendall(b"half")
    held.append(c)
`

// The client reads the data sent so far, and then gets a reset instead of EOF.
func TestDeadVMBreaksItsConnections(t *testing.T) {
	t.Parallel()
	r := quickRig(t)
	r.vm.Guest.Entrypoint = []string{"python3", "-c", halfAnswer}
	m := r.manage(t)
	m.sync(t, r.vm)
	s := m.await(t, r, "web-0", "ready", ready)
	var c net.Conn
	testwait.Until(t, time.Minute, "a connection", func() (up bool) {
		var err error
		c, err = m.Dial(t.Context(), "web-0", 8080)
		return err == nil
	})
	defer c.Close()
	var word [4]byte
	if _, err := io.ReadFull(c, word[:]); err != nil || string(word[:]) != "half" {
		t.Fatalf("%q, %v", word, err)
	}
	must(t, syscall.Kill(s.PID, syscall.SIGKILL))
	if rest, err := io.ReadAll(c); !errors.Is(err, syscall.ECONNRESET) || len(rest) > 0 {
		t.Errorf("after the VM was killed, the client read %q, %v; want a connection reset", rest, err)
	}
}
