package main

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/wg/wgtest"
)

// A node serves DNS to its host, and omits dead nodes from the answers.
func TestNamesOnTheMesh(t *testing.T) {
	t.Parallel()
	a, b := wgtest.NewNamespace(t, "a"), wgtest.NewNamespace(t, "b")
	wire := wgtest.NewNamespace(t, "wire")
	wgtest.Link(a, "lan", "192.168.7.1/24", b, "lan", "192.168.7.2/24")
	wgtest.Link(a, "side", "192.168.8.1/24", wire, "side", "192.168.8.2/24")
	one := newProcIn(t, a, "--accept", "any").start()
	two := newProcIn(t, b, "--join", one.ticket()).start()
	of := func(p *proc) string { return names.Label(p.key) + "." + names.Nodes + "." + names.Zone }
	dig := func(ns *wgtest.Namespace, args ...string) (string, error) {
		out, err := ns.Output(t.Context(), append([]string{"dig", "@10.128.0.53", "+time=2", "+tries=1"}, args...)...)
		return strings.TrimSpace(out), err
	}
	is := func(what string, ns *wgtest.Namespace, want string, args ...string) {
		t.Helper()
		testwait.UntilNil(t, 30*time.Second, what, func() error {
			got, err := dig(ns, args...)
			if err == nil && got != want {
				err = fmt.Errorf("dig %v: %q, want %q", args, got, want)
			}
			return err
		})
	}
	address4 := one.meshSpace().Candidate4(reach.Party{Node: one.key}.Identity(), 0).String()
	is("another node's address", a, two.mesh6().String(), "+short", "AAAA", of(two))
	is("by IPv4", b, address4, "+short", "A", of(one))
	is("back from IPv4", b, of(one)+".", "+short", "-x", address4)
	is("over TCP", b, one.mesh6().String(), "+tcp", "+short", "AAAA", of(one))
	if got, err := dig(a, "example.com"); err != nil || !strings.Contains(got, "status: REFUSED") {
		t.Errorf("dig of another zone: %v: %s; want REFUSED", err, got)
	}
	// Queries to the node's own address arrive over the mesh.
	if got, err := b.Output(t.Context(), "dig", "@"+one.mesh6().String(), "+short", "+time=5", "AAAA", of(one)); err != nil || strings.TrimSpace(got) != one.mesh6().String() {
		t.Errorf("dig over the mesh: %v: %s", err, got)
	}
	// Queries from the LAN are ignored, although the host has the address.
	wire.Run("ip", "route", "add", "10.128.0.53/32", "via", "192.168.8.1")
	wire.Run("ping", "-n", "-c", "1", "-W", "5", "10.128.0.53")
	if got, err := dig(wire, "+short", "AAAA", of(one)); err == nil {
		t.Errorf("a query from the LAN was answered: %s", got)
	}
	two.kill()
	killed := time.Now()
	is("no answer for a dead node", a, "", "+short", "AAAA", of(two))
	t.Logf("the node's address left DNS %s after the node was killed", time.Since(killed).Round(time.Millisecond))
	if got, err := dig(a, "AAAA", of(two)); err != nil || !strings.Contains(got, "status: NOERROR") {
		t.Errorf("dig of the dead node's name: %v: %s; want NOERROR", err, got)
	}
	found := false
	for _, c := range one.doctor() {
		if c.Name == "names" {
			found = c.State == "ok" && strings.Contains(c.Detail, "10.128.0.53")
		}
	}
	if !found {
		t.Errorf("doctor has no passing names check with the DNS address: %v", one.doctor())
	}
}

func (p *proc) doctor() []api.Check {
	p.t.Helper()
	checks, err := p.local.Doctor(p.t.Context())
	if err != nil {
		p.t.Fatal(err)
	}
	return checks
}
