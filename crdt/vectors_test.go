package crdt

import (
	"bytes"
	"net"
	"testing"
)

// transcript runs one session and returns the bytes that each side sent.
func transcript(t testing.TB, a, b *State) [2][]byte {
	ca, cb := net.Pipe()
	var said [2]bytes.Buffer
	side := func(s *State, c net.Conn, said *bytes.Buffer) *Session {
		return &Session{Conn: tee{c, said}, idx: s.currentIndex(), BeforeFrame: func(int) {}, Apply: func([][]byte) error { return nil }}
	}
	done := make(chan error, 1)
	go func() { done <- side(b, cb, &said[1]).Respond() }()
	if _, err := side(a, ca, &said[0]).Initiate(); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	return [2][]byte{said[0].Bytes(), said[1].Bytes()}
}

type tee struct {
	net.Conn
	said *bytes.Buffer
}

func (t tee) Write(b []byte) (int, error) {
	t.said.Write(b)
	return t.Conn.Write(b)
}
