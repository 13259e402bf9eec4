package fogvm

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/formthefog/formation/p2p/panics"
)

// If the shim crashed, its VM would end too.
func TestPanicInAShimEndsOnlyOneRequest(t *testing.T) {
	before := panics.Counts()[panics.Stream]
	dir := t.TempDir()
	l, err := listenIn(dir, shimSocket)
	if err != nil {
		t.Fatal(err)
	}
	// A network without a stack panics on a dial.
	s := &shim{log: slog.New(slog.DiscardHandler), watchers: map[chan struct{}]struct{}{}, ended: make(chan struct{}), net: &network{}}
	ctx, cancel := context.WithCancel(t.Context())
	served := make(chan struct{})
	go func() {
		s.serve(ctx, l)
		close(served)
	}()
	inst := quickShims(t, 5*time.Second).newHandle(dir, shimSpec{})
	if c, err := inst.open(t.Context(), shimRequest{Op: opDial, Port: 80}); err == nil || c != nil {
		t.Errorf("connection %v, error %v", c, err)
	}
	c, err := inst.open(t.Context(), shimRequest{Op: opStatus})
	if err != nil {
		t.Fatalf("the next request: %v", err)
	}
	c.Close()
	cancel()
	<-served
	if n := panics.Counts()[panics.Stream] - before; n != 1 {
		t.Errorf("counted %d", n)
	}
}
