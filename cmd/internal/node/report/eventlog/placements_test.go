package eventlog

import (
	"bytes"
	"crypto/ed25519"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

// placedApp is the app web, on a state with the nodes n0, n1 and n2.
type placedApp struct {
	t         *testing.T
	state     *crdt.State
	author    *crdt.Author
	id        string
	keys      []stmt.Key
	registers []*crdt.Registers
	dead      map[stmt.Key]time.Duration
	observed  Placements
}

func newPlacedApp(t *testing.T) *placedApp {
	network := stmt.Settings{}.NetworkID("test", stmt.Key{})
	keyOf := func(n int) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{byte(n)}, 32)) }
	a := &placedApp{t: t, state: crdt.NewState(network, stmt.Key{}, crdt.NewModel())}
	for n := range 3 {
		a.keys, a.registers = append(a.keys, stmt.KeyOf(keyOf(n))), append(a.registers, crdt.NewRegisters(keyOf(n), network, 0))
		a.setNode(n, false)
	}
	var raws [][]byte
	var err error
	a.author, err = authors.New(keyOf(9), network, nil)
	a.must(err)
	a.id, raws, err = a.author.Create(appspec.Spec{Name: "web", Replicas: 1, Pack: "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"})
	a.sign(raws, err)
	a.expect("")
	return a
}

func (a *placedApp) must(err error) {
	a.t.Helper()
	if err != nil {
		a.t.Fatal(err)
	}
}

func (a *placedApp) sign(raws [][]byte, err error) {
	a.must(err)
	for _, raw := range raws {
		_, err := a.state.Apply(raw, time.Now())
		a.must(err)
	}
}

func (a *placedApp) publish(list []stmt.Verified, err error) {
	a.must(err)
	for _, v := range list {
		_, err := a.state.ApplyVerified(v, time.Now())
		a.must(err)
	}
}

func (a *placedApp) setNode(n int, draining bool) {
	a.publish(a.registers[n].Node(a.state, crdt.Node{Key: a.keys[n], Name: fmt.Sprint("n", n), Draining: draining, Total: crdt.Resources{CPUs: 8, Memory: 8 << 30, Disk: 100 << 30}}))
}

func (a *placedApp) claim(n int, c crdt.Claim) {
	if c.Instance, c.Owner = a.id, a.author.Owner(); c.Phase == "" {
		c.Phase = crdt.ClaimRunning
	}
	a.publish(a.registers[n].Claims(a.state, []crdt.Claim{c}))
}

func (a *placedApp) release(n int) { a.publish(a.registers[n].Claims(a.state, nil)) }

func (a *placedApp) expect(want string) {
	a.t.Helper()
	var got []string
	for _, e := range a.observed.Observe(a.state.View(), a.dead) {
		got = append(got, fmt.Sprintf("%s (%s) %d to %d", e.Text, e.Reason, len(e.Before), len(e.After)))
	}
	if strings.Join(got, "\n") != want {
		a.t.Errorf("got %q, want %q", got, want)
	}
}

func TestPlacementsTellWhyAReplicaMoves(t *testing.T) {
	a := newPlacedApp(t)
	a.claim(0, crdt.Claim{Generation: 1})
	a.expect("web/0 started on n0 () 0 to 1")

	a.dead = map[stmt.Key]time.Duration{a.keys[0]: time.Second}
	a.expect("")
	a.claim(1, crdt.Claim{Generation: 2})
	a.expect("web/0 moved from n0 to n1 (n0 did not answer) 1 to 1")
	a.dead = nil
	a.expect("") // its old claim says nothing new
	a.claim(0, crdt.Claim{Generation: 3})
	a.expect("web/0 is back on n0 (n0 answered again, and still had the replica) 1 to 2")
	a.release(0)
	a.expect("web/0 left n0 (n1 runs it) 2 to 1")

	a.setNode(1, true)
	a.claim(2, crdt.Claim{Generation: 4})
	a.expect("web/0 moved from n1 to n2 (n1 was draining) 1 to 2")
	a.release(1)
	a.expect("web/0 left n1 (n1 was draining) 2 to 1")

	a.claim(2, crdt.Claim{Generation: 4, Phase: crdt.ClaimFailed, Reason: "no KVM"})
	a.expect("")
	a.release(2)
	a.expect("web/0 left n2 (it failed on n2: no KVM) 1 to 0")
	a.claim(0, crdt.Claim{Generation: 6})
	a.expect("web/0 moved from n2 to n0 (it failed on n2: no KVM) 0 to 1")

	a.release(0)
	a.claim(2, crdt.Claim{Generation: 7, Move: crdt.MoveResult{ID: "0123456789abcdef"}})
	a.expect("web/0 moved from n0 to n2 (its owner moved it) 1 to 1")
	a.claim(0, crdt.Claim{Generation: 8, Move: crdt.MoveResult{ID: "0123456789abcdef"}})
	a.release(2)
	a.expect("web/0 moved from n2 to n0 (n2 had given it up, or did not answer n0) 1 to 1")

	a.observed.Returned = a.keys[0]
	a.release(0)
	a.claim(1, crdt.Claim{Generation: 9, Move: crdt.MoveResult{ID: "0123456789abcdef"}})
	a.expect("web/0 moved from n0 to n1 (n0 was down) 1 to 1")

	a.sign(a.author.Delete(a.id))
	a.expect("web/0 left n1 (the instance was deleted) 1 to 0")
}

func TestPlacementsTellWhichStandbysHaveLeft(t *testing.T) {
	a := newPlacedApp(t)
	a.setNode(2, true)
	a.claim(0, crdt.Claim{Generation: 1})
	a.sign(a.author.SetSecret(a.id, crdt.Secret{Name: "TOKEN", Sum: [32]byte{1}, Box: make([]byte, 200), To: a.keys[:1], SetAt: 1}))
	a.expect("web/0 started on n0 () 0 to 1")
	a.setNode(1, true)
	a.expect("n1 no longer gets the secrets of web () 0 to 0")

	a.sign(a.author.RemoveSecret(a.id, "TOKEN"))
	a.publish(a.registers[1].Claims(a.state, []crdt.Claim{{Instance: a.id, Owner: a.author.Owner(), CopyOnly: true, Copy: &crdt.Copy{Origin: 7, Epoch: 1 << 32, HasCopy: true}}}))
	a.expect("")
	a.release(1)
	a.expect("n1 no longer keeps a copy of web () 0 to 0")
}

func TestAReplicaStartsEmptyOnlyAfterTheRemovalOfItsOnlyCopy(t *testing.T) {
	a := newPlacedApp(t)
	c := placementChange{before: a.state.View(), now: a.state.View()}
	spec, _ := c.now.Instance(a.id)
	spec.Labels = map[string]string{nodelabel.Volumes: nodelabel.VolumesKept}
	removed, data := stmt.Key{9}, &crdt.Copy{Origin: 7}
	for name, test := range map[string]struct {
		former, arrived crdt.Claim
		want            bool
	}{
		"the node was removed": {crdt.Claim{Node: removed, Copy: data}, crdt.Claim{}, true},
		"a standby took over":  {crdt.Claim{Node: removed, Copy: data}, crdt.Claim{Copy: data}, false},
		"the node handed over": {crdt.Claim{Node: a.keys[0]}, crdt.Claim{}, false},
	} {
		if got := c.startsEmpty(&spec, test.former, test.arrived); got != test.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
