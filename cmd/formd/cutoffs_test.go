package main

import (
	"slices"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// pretendDeletions gives all nodes pages of one round, each with so many deleted instances.
func (r *dataRig) pretendDeletions(round byte, pages, each int) {
	network := r.procs[0].describe().Network.NetworkID()
	for page := range pages {
		var dead []appspec.DocID
		for i := range each {
			dead = append(dead, appspec.DocID{byte(page * 256 / pages), round, byte(i)})
		}
		raw, err := stmt.SignBody(r.key, stmt.Statement{Kind: stmt.KindOwner, Network: network, Epoch: uint64(round)}, map[string][]appspec.DocID{"dead": dead})
		r.must(err)
		for _, p := range r.procs {
			_, err = p.local.Submit(r.ctx, [][]byte{raw})
			r.must(err)
		}
	}
}

func TestDataOutlastsACutoff(t *testing.T) {
	r := newDataRig(t)
	r.pretendDeletions(0, 64, 250) // from now on, apps are in rounds too
	r.pretendDeletions(1, 8, 1)
	r.shipWithRows(ship.Settings{})
	cutOff := func(round byte, next string) {
		t.Helper()
		r.pretendDeletions(round+1, 8, 1)
		r.pretendDeletions(round+2, 8, 1)
		_, err := ship.Run(r.ctx, r.c, ship.Request{Pack: r.pack, Name: next})
		r.must(err)
		for _, p := range r.procs {
			raws, err := p.local.OwnerStatements(r.ctx, stmt.KeyOf(r.key))
			r.must(err)
			network := p.describe().Network.NetworkID()
			if slices.ContainsFunc(raws, func(raw []byte) bool {
				st, err := stmt.Peek(raw, network)
				r.must(err)
				return st.Kind == stmt.KindOwner && st.Epoch == uint64(round)
			}) {
				t.Fatalf("node %s still has round %d", p.key.Short(), round)
			}
		}
	}
	cutOff(1, "second")
	r.hasRows("db", 5)

	r.remove("db")
	cutOff(3, "third")
	_, err := restore.Deleted(r.ctx, r.c, verbs.Ref{Name: "db", Slot: -1}, restore.Target{})
	r.must(err)
	r.hasRows("db", 5)
}
