package main

import (
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// A copy of a host's --data starts beside it. The copy leaves without deciding anything, and doctor
// reports it on every node. An older copy dates from before a restart of the host, and starts when
// the swarm is idle.
func TestCopyOfDataIsNoticed(t *testing.T) {
	if !testtier.All() { // the host must answer within five seconds, which it cannot beside a release's dozens of daemons
		t.Parallel()
	}
	for name, older := range map[string]bool{"a fresh copy": false, "an older copy": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			other := newProc(t).start()
			host := newProc(t, "--join", other.ticket()).start()
			other.waitForNodes(30*time.Second, 2)
			if older {
				host.terminate()
			}
			copied := newProc(t)
			if out, err := exec.Command("cp", "-a", filepath.Join(host.dir, "data"), copied.dir).CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
			if older {
				host.start()
				testwait.UntilNil(t, 90*time.Second, "the initial sync sessions finish", func() error {
					if n := host.metrics()[`formd_sync_sessions_total{result="ok"}`]; n < 6 {
						return fmt.Errorf("%v sessions", n)
					}
					return nil
				})
			}
			began := time.Now()
			copied.start()
			if copied.key != host.key {
				t.Fatalf("the copy has the key %s, the host %s", copied.key, host.key)
			}
			for _, c := range []struct {
				who         *proc
				says, event string
			}{
				{copied, "this host has left the network and makes no decisions", "gave-way"},
				{host, "this host keeps running", "key-used-twice"},
				{other, "…" + host.key.String()[44:] + ": the one at ", "key-used-twice"}, // all nodes of this test have the same name
			} {
				testwait.UntilNil(t, 40*time.Second, "doctor and the history say: "+c.says, func() error {
					checks, err := c.who.local.Doctor(t.Context())
					if err != nil {
						return err
					}
					i := slices.IndexFunc(checks, func(check api.Check) bool {
						return check.Name == "node key" && strings.Contains(check.Detail, c.says) && strings.Contains(check.Detail, "/ip4/127.0.0.1/")
					})
					if i < 0 {
						return errors.New("doctor does not report the twin")
					}
					if c.who == copied && len(checks) != 1 {
						t.Errorf("doctor on the copy should report only one check: %+v", checks)
					}
					if !slices.Contains(kindsSince(t, c.who, began), c.event) {
						return fmt.Errorf("the history has no %s", c.event)
					}
					t.Logf("%v after the copy started: %s: %s", time.Since(began), checks[i].State, checks[i].Detail)
					return nil
				})
			}
			for _, decides := range []string{"synchronised=true", "this node acts on its local state"} {
				if strings.Contains(copied.stderr.String(), decides) {
					t.Errorf("the copy started to make decisions: its log has %s", decides)
				}
			}
			host.terminate()
			host.start()
			testwait.UntilNil(t, 10*time.Second, "the host knows of the copy after a restart", func() error {
				checks, err := host.local.Doctor(t.Context())
				if err == nil && !slices.ContainsFunc(checks, func(c api.Check) bool { return c.Name == "node key" }) {
					err = errors.New("doctor has no node key check")
				}
				return err
			})
			at, _, _ := strings.Cut(host.twin(), "/p2p/")
			copied.terminate()
			cleaned := newProc(t, "--join", other.ticket(), "--listen", at).start()
			testwait.UntilNil(t, 40*time.Second, "the twin warning ends once the copy has its own key", func() error {
				if twin := host.twin(); twin != "" {
					return fmt.Errorf("the node still reports a twin at %s", twin)
				}
				return nil
			})
			if kinds := kindsSince(t, cleaned, began); slices.Contains(kinds, "key-used-twice") {
				t.Errorf("the copy with a new key has a twin warning in its history: %q", kinds)
			}
		})
	}
}

// twin returns the twin address that the node publishes.
func (p *proc) twin() string {
	p.t.Helper()
	nodes, err := p.local.Nodes(p.t.Context())
	if err != nil {
		p.t.Fatal(err)
	}
	i := slices.IndexFunc(nodes, func(n api.Node) bool { return n.Key == p.key })
	return nodes[i].Twin
}

// kindsSince returns the kinds of the events in a node's history.
func kindsSince(t *testing.T, p *proc, since time.Time) (out []string) {
	t.Helper()
	err := p.local.History(t.Context(), api.HistoryOptions{Since: since}, func(e history.PastEvent) error {
		out = append(out, e.Kind)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}
