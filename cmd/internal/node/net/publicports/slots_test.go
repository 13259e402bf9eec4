package publicports

import (
	"errors"
	"net"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

func TestOneIngressLeavesConnectionsForAnother(t *testing.T) {
	var limits []string
	id := &identity.Identity{Key: nodetest.NewKey(t)}
	id.Name = "test"
	state := nodetest.OpenState(t, id)
	fitsMemory := 100
	p := New(Config{
		Visitors: 32, View: state.View, OnLimit: func(_, limit string) { limits = append(limits, limit) },
		IsCrowded: func(open int) bool { return open >= fitsMemory },
	})
	dial := func(ingress peer.ID, failure error) (net.Conn, error) {
		return p.dialInSlot(api.PublicRequest{}, ingress, func() (net.Conn, error) {
			c, _ := net.Pipe()
			return c, failure
		})
	}
	if _, err := dial("first", net.ErrClosed); !errors.Is(err, net.ErrClosed) {
		t.Errorf("a failed dial returns %v", err)
	}
	var open []net.Conn
	for c, err := dial("first", nil); err == nil; c, err = dial("first", nil) {
		open = append(open, c)
	}
	if len(open) != 28 || len(limits) != 1 || limits[0] != "their share of the node's 32 connections to guests" {
		t.Errorf("%d connections, and then the limits %q", len(open), limits)
	}
	fitsMemory = 10
	if _, err := dial("first", nil); err == nil || limits[len(limits)-1] != "what the node's free memory allows" {
		t.Errorf("on a crowded host: %v, and the limits %q", err, limits)
	}
	other, err := dial("second", nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range append(open, other) {
		c.Close()
	}
	if free := p.slots.Free(); free != 32 {
		t.Errorf("%d slots are free at the end", free)
	}
}
