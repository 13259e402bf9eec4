package events

import (
	"bytes"
	"crypto/ed25519"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/stmt"
)

// viewsOfAStart returns a state without replicas, then with web/0 on the node old, and then also with web/1 on the node new.
func viewsOfAStart(t *testing.T) (empty, one, two *crdt.View) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	keyOf := func(n int) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{byte(n)}, 32)) }
	network := stmt.Settings{}.NetworkID("test", stmt.Key{})
	state := crdt.NewState(network, stmt.Key{}, crdt.NewModel())
	views := []*crdt.View{state.View()}
	publish := func(list []stmt.Verified, err error) {
		must(err)
		for _, v := range list {
			_, err := state.ApplyVerified(v, time.Now())
			must(err)
		}
	}
	author, err := authors.New(keyOf(9), network, nil)
	must(err)
	id, raws, err := author.Create(appspec.Spec{Name: "web", Replicas: 2, Pack: "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"})
	must(err)
	for _, raw := range raws {
		_, err := state.Apply(raw, time.Now())
		must(err)
	}
	for slot, name := range []string{"old", "new"} {
		registers := crdt.NewRegisters(keyOf(slot), network, 0)
		publish(registers.Node(state, crdt.Node{Key: stmt.KeyOf(keyOf(slot)), Name: name}))
		publish(registers.Claims(state, []crdt.Claim{{Instance: id, Owner: author.Owner(), Slot: slot, Generation: 1, Phase: crdt.ClaimRunning}}))
		views = append(views, state.View())
	}
	return views[0], views[1], views[2]
}

func TestPlacementsAroundTheFirstSynchronisation(t *testing.T) {
	empty, one, two := viewsOfAStart(t)
	for name, tc := range map[string]struct {
		onDisk, synchronised, observed *crdt.View
		want                           string
	}{
		"a new node takes a replica at once":                {empty, one, two, "web/1 started on new"},
		"a new node only learns of replicas":                {empty, two, two, ""},
		"the observation is older than the synchronisation": {empty, two, one, ""},
		"a node returns": {one, two, two, "web/1 started on new before this time, while the recording node was down"},
	} {
		t.Run(name, func(t *testing.T) {
			c, recorded := newTestRecorder(t, t.TempDir())
			c.cfg.Placements = c.cfg.History
			c.recordPlacements(observation{state: tc.onDisk}, false)
			c.NoteSynchronised(tc.synchronised)
			c.recordPlacements(observation{state: tc.observed}, true)
			checkEvents(t, recorded(), tc.want)
			if c.synchronised.Load() != nil {
				t.Error("the recorder keeps the old state in memory")
			}
		})
	}
}
