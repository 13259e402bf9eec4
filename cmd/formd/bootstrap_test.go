package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// A ticket lists its own node first, then others. It has loopback addresses only as a last resort.
func TestTicketAddresses(t *testing.T) {
	id := map[string]string{}
	addr := func(node, host string) string {
		if id[node] == "" {
			id[node] = stmt.KeyOf(newKey(t)).String()
		}
		return "/ip4/" + host + "/tcp/51820/p2p/" + id[node]
	}
	own := []string{addr("a", "192.0.2.1"), addr("a", "10.0.0.1"), addr("a", "127.0.0.1")}
	b := []string{addr("b", "192.0.2.2"), addr("b", "10.0.0.2"), "/ip4/10.0.0.9/tcp/1", "nonsense"}
	c := []string{addr("c", "127.0.0.1"), addr("c", "192.0.2.3")}
	want := []string{own[0], own[1], b[0], c[1], b[1]}
	if got := interleaveAddrs(own, [][]string{c, b}); !slices.Equal(got, want) {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	local := []string{addr("a", "127.0.0.1")}
	if got := interleaveAddrs(local, [][]string{{addr("c", "127.0.0.1")}}); len(got) != 2 {
		t.Errorf("with only loopback addresses: %v, want both", got)
	}
	var many [][]string
	for i := range 30 {
		many = append(many, []string{addr(fmt.Sprint(i), "192.0.2.9"), addr(fmt.Sprint(i), "10.0.0.9")})
	}
	if got := interleaveAddrs(own, many); len(got) != stmt.MaxBootstrap || got[0] != own[0] {
		t.Errorf("with 30 other nodes: %d addresses, first %s; want MaxBootstrap, own address first", len(got), got[0])
	}
}

// A ticket works after its node is gone. A node that reaches nobody reports that, not a sync.
func TestTicketOutlivesItsNode(t *testing.T) {
	t.Parallel()
	procs := swarm(t, 2)
	invite := procs[0].createInvite(api.InviteRequest{})
	lonely := procs[0].ticket() // created while the network had one node
	procs[0].kill()
	third := newProc(t, "--join", invite.Ticket).start()
	if !strings.HasSuffix(third.ready, " members=2") {
		t.Errorf("ready line %q, want two members", third.ready)
	}
	alone := newProc(t, "--join", lonely).start()
	if !strings.HasSuffix(alone.ready, " members=0") {
		t.Errorf("ready line %q, want no member", alone.ready)
	}
	testwait.UntilNil(t, 30*time.Second, "the log names the address that does not answer", func() error {
		if said := alone.stderr.String(); !strings.Contains(said, "no other node of the network answers") || !strings.Contains(said, procs[0].addrs[0]) {
			return errors.New(said)
		}
		return nil
	})
	testwait.UntilNil(t, 30*time.Second, "the node starts to make decisions", func() error {
		if said := alone.stderr.String(); !strings.Contains(said, "acts on its local state") {
			return errors.New(said)
		}
		return nil
	})
	if got := alone.metrics()["formd_synchronised"]; got != 0 {
		t.Errorf("formd_synchronised is %v on a node that reached nobody", got)
	}
	if said := alone.stderr.String(); strings.Contains(said, "synchronised=true") {
		t.Errorf("the node logged synchronised=true without reaching a peer:\n%s", said)
	}
	testwait.UntilNil(t, 90*time.Second, "doctor names the addresses", func() error {
		checks, err := alone.local.Doctor(t.Context())
		if err != nil {
			return err
		}
		for _, c := range checks {
			if c.Name == "peers" && c.State == "fail" && strings.Contains(c.Detail, procs[0].addrs[0]) {
				return nil
			}
		}
		return fmt.Errorf("%v", checks)
	})
}

func TestMemberWithoutPeersIsNotSynchronised(t *testing.T) {
	t.Parallel()
	procs := swarm(t, 2)
	await := func(want float64) {
		t.Helper()
		testwait.UntilNil(t, time.Minute, "formd_synchronised", func() error {
			if got := procs[1].metrics()["formd_synchronised"]; got != want {
				return fmt.Errorf("the metric is %v, want %v", got, want)
			}
			return nil
		})
	}
	await(1)
	procs[0].terminate()
	await(0)
}
