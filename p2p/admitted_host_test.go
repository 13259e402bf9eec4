package p2p

import (
	"io"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	msmux "github.com/multiformats/go-multistream"
)

// silent is a stream to a peer that accepts all data and never answers.
type silent struct {
	network.Stream
	reads chan struct{} // has an element once a Read waits
	ended chan struct{}
	once  *sync.Once
}

func newSilent() silent {
	return silent{reads: make(chan struct{}, 1), ended: make(chan struct{}), once: new(sync.Once)}
}

func (s silent) Read([]byte) (int, error) {
	s.reads <- struct{}{}
	<-s.ended
	return 0, os.ErrDeadlineExceeded
}

func (s silent) SetReadDeadline(at time.Time) error {
	if !at.After(time.Now()) {
		s.once.Do(func() { close(s.ended) })
	}
	return nil
}

func (s silent) Write(b []byte) (int, error) { return len(b), nil }
func (s silent) Close() error                { return nil }

// A peer that is down does not block a caller that has timed out, such as an HTTP request.
func TestCloseDoesNotWaitForASilentPeer(t *testing.T) {
	for name, reads := range map[string]bool{"nobody reads": false, "a Read waits": true} {
		s := newSilent()
		lazy := &lazyStream{Stream: s, rw: msmux.NewMSSelect(io.ReadWriteCloser(s), "/api/1")}
		done := make(chan error, 2)
		if reads {
			go func() {
				_, err := lazy.Read(make([]byte, 1))
				done <- err
			}()
			<-s.reads
		} else if _, err := lazy.Write([]byte("GET")); err != nil {
			t.Fatal(err)
		} else {
			done <- io.EOF
		}
		go func() { done <- lazy.Close() }()
		for range 2 {
			select {
			case <-done:
			case <-time.After(10 * time.Second):
				t.Fatalf("%s: Close or Read blocks on a peer that does not answer", name)
			}
		}
		s.once.Do(func() { close(s.ended) })
	}
}
