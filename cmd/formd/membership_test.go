package main

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// waitDoctorFails waits until a doctor check fails with these words.
func (p *proc) waitDoctorFails(words ...string) {
	p.t.Helper()
	testwait.UntilNil(p.t, 30*time.Second, fmt.Sprintf("doctor says %q", words), func() error {
		checks, err := p.local.Doctor(p.t.Context())
		if err != nil {
			return err
		}
		for _, c := range checks {
			text, all := c.Detail+"; "+c.Fix, c.State == "fail"
			for _, w := range words {
				all = all && strings.Contains(text, w)
			}
			if all {
				return nil
			}
		}
		return fmt.Errorf("%+v", checks)
	})
}

// A node that was removed while it was down gets the proof when it returns. It then makes no
// decisions and admits nobody, even after a restart.
func TestForgottenHostReturns(t *testing.T) {
	t.Parallel()
	first := newProc(t).start()
	ticket := first.ticket()
	host := newProc(t, "--join", ticket).start()
	first.waitForNodes(30*time.Second, 2)
	host.kill()
	if _, err := first.local.Forget(t.Context(), host.key, api.ForgetRequest{}); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		host.launch()
		testwait.UntilNil(t, time.Minute, "the removed node reports that it is not ready", func() error {
			if said := host.stderr.String(); !strings.Contains(said, "not ready: this node was removed") {
				return errors.New(said)
			}
			return nil
		})
		if len(host.lines) > 0 {
			t.Errorf("the removed node printed %q, want no ready line", <-host.lines)
		}
		host.waitDoctorFails("removed from its network", "makes no decisions", "disks stay", "empty --data")
		if said := host.stderr.String(); !strings.Contains(said, "removed from its network") {
			t.Errorf("the log does not mention the removal:\n%s", said)
		}
		if _, err := host.local.Invite(t.Context(), api.InviteRequest{}); api.ExitCode(err) != api.ExitNotAllowed {
			t.Errorf("Invite on a removed node: %v, want not allowed", err)
		}
		var past strings.Builder
		err := host.local.History(t.Context(), api.HistoryOptions{}, func(e history.PastEvent) error {
			_, err := fmt.Fprintln(&past, e.Kind, e.Text)
			return err
		})
		if err != nil || !strings.Contains(past.String(), "removed from its network") {
			t.Errorf("the history does not mention the removal: %v\n%s", err, past.String())
		}
		host.kill()
	}
}

// A removed ingress stops serving and logs that. A restart does not change it.
func TestForgottenHostServesNobody(t *testing.T) {
	first := newProc(t).start()
	web := fmt.Sprintf("127.0.0.1:%d", freePublicPort(t))
	host := newProc(t, "--join", first.ticket(), "--ingress", "--ingress-http", web, "--ingress-https", "off").start()
	serves := func() bool {
		c, err := net.DialTimeout("tcp", web, 5*time.Second)
		if err == nil {
			c.Close()
		}
		return err == nil
	}
	testwait.UntilNil(t, 30*time.Second, "the ingress listens, and its node is known", func() error {
		if nodes, err := first.local.Nodes(t.Context()); err != nil || len(nodes) != 2 || !serves() {
			return fmt.Errorf("%d nodes, %v", len(nodes), err)
		}
		return nil
	})
	if _, err := first.local.Forget(t.Context(), host.key, api.ForgetRequest{}); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		testwait.UntilNil(t, time.Minute, "the ingress stops serving", func() error {
			if said := host.stderr.String(); serves() || !strings.Contains(said, "no longer serves any site or port") {
				return errors.New(said)
			}
			return nil
		})
		host.kill()
		host.launch()
	}
}

// A node with a revoked ticket does not become ready, and logs why. A new ticket admits it.
func TestRevokedTicketAdmitsNobody(t *testing.T) {
	t.Parallel()
	for name, members := range map[string]bool{"the ticket": false, "the ticket with its members": true} {
		t.Run(name, func(t *testing.T) {
			first := newProc(t).start()
			invite := func() string {
				inv := first.createInvite(api.InviteRequest{Roles: []string{"node", "owner"}})
				return inv.Ticket
			}
			text := invite()
			ticket := nodetest.ParseTicket(t, text)
			if _, err := first.local.RevokeInvite(t.Context(), stmt.KeyOf(ed25519.NewKeyFromSeed(ticket.InviteSeed)), members); err != nil {
				t.Fatal(err)
			}
			late := newProc(t, "--join", text)
			late.launch()
			late.waitDoctorFails("revoked", "form net invite")
			testwait.UntilNil(t, 20*time.Second, "the log explains why the node is not ready", func() error {
				if said := late.stderr.String(); !strings.Contains(said, "not ready: ") || !strings.Contains(said, "revoked") {
					return errors.New(said)
				}
				return nil
			})
			if said := late.stderr.String(); strings.Contains(said, "stmt: ") || strings.Contains(said, "expired") {
				t.Errorf("the log shows the peer's error chain:\n%s", said)
			}
			select {
			case line := <-late.lines:
				t.Errorf("the node with a revoked ticket printed %q, want no ready line", line)
			default:
			}
			late.kill()
			late.args = append(late.args, "--join", invite())
			late.start()
			first.waitForNodes(30*time.Second, 2)
		})
	}
}

// A ticket that has expired by the network's clock admits nobody, and doctor reports that.
func TestExpiredTicketAdmitsNobody(t *testing.T) {
	t.Parallel()
	first := newProc(t)
	first.env = []string{"FORMATION_SIM_CLOCK=48h"}
	first.start()
	inv := first.createInvite(api.InviteRequest{Roles: []string{"node", "owner"}, Seconds: 60})
	second := newProc(t, "--join", inv.Ticket)
	first.kill()
	first.args = append(first.args, "--listen", strings.Split(first.addrs[0], "/p2p/")[0])
	first.env = []string{"FORMATION_SIM_CLOCK=96h"}
	first.start()
	second.launch()
	second.waitDoctorFails("never admitted", "a peer says: the invite in the ticket expired at", "the peer's clock", "form net invite")
}
