package main

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// A ticket works after its node is gone. A node that reaches nobody reports that, not a sync.
func TestTicketOutlivesItsNode(t *testing.T) {
	t.Parallel()
	procs := swarm(t, 2)
	invite := procs[0].createInvite(api.InviteRequest{Roles: []string{"node", "owner"}})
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
