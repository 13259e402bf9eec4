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

	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p"
)

// A client that waits for a reply is disconnected when the VM is gone, although the VM sends
// nothing.
func TestForwardEndsWithTheGuest(t *testing.T) {
	old := guestPollInterval
	guestPollInterval = 20 * time.Millisecond
	t.Cleanup(func() { guestPollInterval = old })
	h := newHome(t)
	id := h.addInstance(appspec.Spec{Name: "db", Replicas: 1})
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
		ended <- a.newForward(t.Context(), c, id, client.Ref{Name: "db", Slot: -1}, 5432).serve(t.Context(), c, local)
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
	if err := <-ended; !errors.Is(err, guests.ErrRestarted) {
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
	id := h.addInstance(appspec.Spec{Name: "db", Replicas: 1})
	h.wantMessage("rm db", api.ExitOK, "")
	a, c, _ := h.app()
	err := a.newForward(t.Context(), c, id, client.Ref{Text: "db", Name: "db", Slot: -1}, 5432).serve(t.Context(), c, nil)
	if err == nil || !strings.Contains(err.Error(), "db was deleted; to reach a new instance of that name, start form forward again") {
		t.Errorf("got %v", err)
	}
}
