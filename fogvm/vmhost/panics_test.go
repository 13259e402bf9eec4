package vmhost

import (
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/vmspec"
	"github.com/formthefog/formation/internal/panics"
)

// If the shim crashed, its VM would end too.
func TestPanicInAShimEndsOnlyOneRequest(t *testing.T) {
	before := panics.Counts()[panics.Stream]
	dir := t.TempDir()
	l, err := shimwire.ListenIn(dir, shimwire.Socket)
	if err != nil {
		t.Fatal(err)
	}
	// A network without a stack panics on a dial.
	stop := serveShim(t, l, &guestnet.Network{})
	inst := quickShims(t, 5*time.Second).newHandle(dir, vmspec.Spec{})
	if c, err := inst.open(t.Context(), shimwire.Request{Op: shimwire.OpDial, Port: 80}); err == nil || c != nil {
		t.Errorf("connection %v, error %v", c, err)
	}
	c, err := inst.open(t.Context(), shimwire.Request{Op: shimwire.OpStatus})
	if err != nil {
		t.Fatalf("the request after the panic failed: %v", err)
	}
	c.Close()
	stop()
	if n := panics.Counts()[panics.Stream] - before; n != 1 {
		t.Errorf("counted %d", n)
	}
}
