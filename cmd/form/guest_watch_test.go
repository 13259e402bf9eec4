package main

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p"
)

func TestConnectionDetectsThatItsVMIsGone(t *testing.T) {
	at := func(sec int64) *time.Time { t := time.Unix(sec, 0); return &t }
	key := func(s string) *string { return &s }
	here, there := stmt.Key{1}, stmt.Key{2}
	was := api.Replica{Node: here, Live: "alive", StartedAt: at(1), MeshKey: key("a")}
	with := func(change func(*api.Replica)) []api.Replica {
		r := was
		change(&r)
		return []api.Replica{{Node: here, Slot: 1, Live: "dead"}, r}
	}
	for _, c := range []struct {
		name         string
		now          []api.Replica
		stream, mesh error
	}{
		{"nothing has changed", with(func(*api.Replica) {}), nil, nil},
		{"the replica is no longer ready", with(func(r *api.Replica) { r.Ready, r.Phase = false, "unhealthy" }), nil, nil},
		{"the node is suspected", with(func(r *api.Replica) { r.Live = "suspect" }), nil, nil},
		{"the node is dead", with(func(r *api.Replica) { r.Live = "dead" }), errHostDead, errHostDead},
		{"a new VM has started", with(func(r *api.Replica) { r.StartedAt = at(2) }), errRestarted, errRestarted},
		{"the guest has another key", with(func(r *api.Replica) { r.MeshKey = key("b") }), nil, errRestarted},
		{"the guest's key is temporarily unknown", with(func(r *api.Replica) { r.MeshKey = nil }), nil, nil},
		// A draining replica serves its connections until it stops.
		{"a release begins", with(func(r *api.Replica) { r.StartedAt, r.Phase = nil, "launching" }), nil, nil},
		{"the VM has stopped", with(func(r *api.Replica) { r.StartedAt, r.MeshKey = nil, nil }), nil, errStopped},
		{"the replica moved to another node", []api.Replica{{Node: there, Live: "alive"}}, nil, errStopped},
		{"the instance is deleted", nil, nil, errStopped},
	} {
		i := api.Instance{Replicas: c.now}
		if err := (&guestConn{replica: was}).checkAlive(i); !errors.Is(err, c.stream) {
			t.Errorf("%s: a connection through the host: %v, want %v", c.name, err, c.stream)
		}
		if err := (&guestConn{replica: was, mesh: true}).checkAlive(i); !errors.Is(err, c.mesh) {
			t.Errorf("%s: a connection over the mesh: %v, want %v", c.name, err, c.mesh)
		}
	}
}

// A client that waits for a reply is disconnected when the VM is gone, although the VM sends
// nothing.
func TestForwardEndsWithTheGuest(t *testing.T) {
	old := guestPollInterval
	guestPollInterval = 20 * time.Millisecond
	t.Cleanup(func() { guestPollInterval = old })
	h := newHome(t)
	id := h.addInstance(crdt.Spec{Name: "db", Replicas: 1})
	started := func(sec int64) {
		t.Helper()
		if err := h.daemon.SetClaims(t.Context(), []crdt.Claim{{
			Instance: id, Owner: stmt.KeyOf(h.owner), Phase: crdt.ClaimRunning, Ready: true, Generation: 1, StartedAt: sec,
		}}); err != nil {
			t.Fatal(err)
		}
	}
	started(1)
	asked := make(chan struct{})
	h.daemon.listen(t, func(n *p2p.Node) {
		n.Handle(api.ProtoProxy, func(ctx context.Context, _ peer.ID, s net.Conn) {
			defer s.Close()
			var r api.ProxyRequest
			if err := api.ReadHeader(s, &r); err != nil || api.WriteHeader(s, api.StreamReply{OK: true}) != nil {
				return // the client gets no reply
			}
			if _, err := io.ReadFull(s, make([]byte, 8)); err == nil {
				close(asked)
			}
			<-ctx.Done() // never reply
		})
	})
	a, c, _ := h.app()
	a.via = viaStream
	l, err := listenLocal(0, 5432)
	must(t, err)
	defer l.Close()
	user, err := net.Dial("tcp", l.Addr().String())
	must(t, err)
	defer user.Close()
	local, err := l.Accept()
	must(t, err)
	defer local.Close()
	ended := make(chan error, 1)
	go func() {
		ended <- a.forwardConn(t.Context(), c, id, client.Ref{Name: "db", Slot: -1}, 5432, local, a.watchGuests(t.Context(), c, id))
	}()
	if _, err := user.Write([]byte("SELECT 1")); err != nil {
		t.Fatal(err)
	}
	select {
	case <-asked:
	case err := <-ended:
		t.Fatalf("the connection ended early: %v", err)
	}
	started(2)
	must(t, user.SetReadDeadline(time.Now().Add(20*time.Second)))
	if _, err := user.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the client's read returned %v, want a connection reset", err)
	}
	if err := <-ended; !errors.Is(err, errRestarted) {
		t.Errorf("the forward ended with %v, want errRestarted", err)
	}
}

func TestParseForward(t *testing.T) {
	for in, want := range map[string][2]int{"8080": {-1, 8080}, "9000:80": {9000, 80}, "0:22": {0, 22}} {
		if l, p, err := parseForward(in); err != nil || l != want[0] || p != want[1] {
			t.Errorf("parseForward(%q) = %d, %d, %v; want %v", in, l, p, err, want)
		}
	}
	for _, in := range []string{"", "x", "0", "65536", "-1:80", "80:0", "1:2:3", "65536:80"} {
		if l, p, err := parseForward(in); exitOf(err) != api.ExitUsage {
			t.Errorf("parseForward(%q) = %d, %d, %v; want a usage error", in, l, p, err)
		}
	}
}

func TestForwardToADeletedInstanceSaysWhatToDo(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(crdt.Spec{Name: "db", Replicas: 1})
	h.wantMessage("rm db", api.ExitOK, "")
	a, c, _ := h.app()
	err := a.forwardConn(t.Context(), c, id, client.Ref{Text: "db", Name: "db", Slot: -1}, 5432, nil, nil)
	if err == nil || !strings.Contains(err.Error(), "db was deleted; to reach a new instance of that name, start form forward again") {
		t.Errorf("got %v", err)
	}
}
