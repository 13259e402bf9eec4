//go:build e2e

package e2e

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// busyOwner is the key of an owner that has deleted so many instances that even its apps are in rounds (decision 94).
var busyOwner = testKey(94)

func (m *member) dial() (*api.Client, stmt.NetworkID) {
	c := api.NewClient(api.UnixDialer(m.socket()))
	self, err := c.Node(m.f.t.Context())
	must(m.f.t, err)
	return c, self.Network.NetworkID()
}

// pretendDeletions gives all nodes pages of one round, each with so many deleted instances of busyOwner.
func (f *fleet) pretendDeletions(round byte, pages, each int) {
	for _, m := range f.nodes {
		node, network := m.dial()
		for page := range pages {
			var dead []crdt.DocID
			for i := range each {
				dead = append(dead, crdt.DocID{byte(page * 256 / pages), round, byte(i)})
			}
			raw, err := stmt.SignBody(busyOwner, stmt.Statement{Kind: stmt.KindOwner, Network: network, Epoch: uint64(round)}, map[string][]crdt.DocID{"dead": dead})
			must(f.t, err)
			_, err = node.Submit(f.t.Context(), [][]byte{raw})
			must(f.t, err)
		}
	}
}

func (m *member) storesRound(round uint64) bool {
	node, network := m.dial()
	raws, err := node.OwnerStatements(m.f.t.Context(), stmt.KeyOf(busyOwner))
	must(m.f.t, err)
	return slices.ContainsFunc(raws, func(raw []byte) bool {
		st, err := stmt.Peek(raw, network)
		must(m.f.t, err)
		return st.Kind == stmt.KindOwner && st.Epoch == round
	})
}

// TestE2ECutoffsBesideOlderVersions has a form and nodes of 0381f0be, which know no cutoffs.
func TestE2ECutoffsBesideOlderVersions(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	released := programsOf(t, "0381f0be")
	f := newFleet(t, 1, "--vm-driver", "fake")
	today, first := f.bin, f.nodes[0]
	joinOlder := func(name string) *member {
		f.bin = released
		defer func() { f.bin = today }()
		return f.start("--vm-driver", "fake", "--join", f.ticket, "--accept", "any", "--name", name)
	}
	me, olderForm := f.as(first), f.as(first)
	olderForm.form = filepath.Join(released, "form")
	me.with(hex.EncodeToString(busyOwner.Seed())).must("kit", "init", "--yes", "--no-password", "--ticket", f.ticket, "--key", "import", "--words-file", "-")
	me.must("base", "import", requireEnv(t, "FORMATION_BASE"))
	pack := lastLine(me.must("pack", "build", filepath.Join(writeMCPProject(f), "v1.tar")))
	ship := func(u user, name string) (talk string) {
		// The older form lacks --no-wait; an empty --wait means the same to both.
		_, talk, code := u.run("ship", pack, "--name", name, "--replicas", "1", "--memory", "256M", "--disk", "1G", "--on", "any", "--wait=")
		if code != 0 {
			f.t.Fatalf("ship %s: %s", name, talk)
		}
		return talk
	}
	awaitListed := func(want ...string) {
		for _, m := range f.nodes {
			f.eventually(time.Minute, "a node to list the instances", func() error {
				var all []api.Instance
				must(f.t, json.Unmarshal([]byte(f.as(m).must("ls", "--json")), &all))
				if got := slices.Sorted(slices.Values(lists.Map(all, func(i api.Instance) string { return i.Name }))); !slices.Equal(got, want) {
					return fmt.Errorf("%s has %q, want %q", m.dir, got, want)
				}
				return nil
			})
		}
	}
	ship(me, "early")
	f.pretendDeletions(0, 64, 250)
	f.pretendDeletions(1, 8, 1)
	ship(me, "kept")
	ship(me, "gone")

	f.step("an older node postpones the cutoff", func(t *testing.T) {
		joinOlder("beta")
		awaitListed("early", "gone", "kept")
		olderForm.must("rm", "gone", "-y")
		f.pretendDeletions(2, 8, 1)
		f.pretendDeletions(3, 8, 1)
		if talk := ship(me, "second"); !strings.Contains(talk, "node beta") || !first.storesRound(1) {
			t.Fatalf("round 1 is stored: %v; form says: %s", first.storesRound(1), talk)
		}
	})
	f.step("its upgrade allows it", func(t *testing.T) {
		f.nodes[1].kill()
		f.nodes[1].run()
		f.eventually(time.Minute, "the cutoff", func() error {
			talk := ship(me, "third")
			if me.must("rm", "third", "-y"); first.storesRound(1) || f.nodes[1].storesRound(1) {
				return fmt.Errorf("round 1 is stored; form says: %s", talk)
			}
			return nil
		})
		awaitListed("early", "kept", "second")
	})
	f.step("older versions use what it has kept", func(*testing.T) {
		joinOlder("gamma")
		awaitListed("early", "kept", "second")
		olderForm.must("scale", "kept", "3", "--wait=all")
		ship(olderForm, "late")
		olderForm.must("rm", "kept", "-y")
		awaitListed("early", "late", "second")
	})
}
