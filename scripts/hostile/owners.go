package main

import (
	"context"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

var ownerAttacks = []attack{
	{name: "deleted-again", reason: "stale", needs: func(p attackInputs) bool { return len(p.deleted) > 0 }, execute: replayDeleted},
	{name: "stolen-slots", needs: func(p attackInputs) bool { return p.victim != "" }, execute: stolenSlots},
	{name: "two-specs", freezes: true, execute: twoSpecs},
}

// replayDeleted sends all statements of a deleted instance, except its deletion.
func replayDeleted(ctx context.Context, l *attacker, _ int, to peer.ID) int {
	return l.publishBatches(ctx, to, offenceRepeats, func(int) [][]byte { return l.inputs.deleted })
}

// stolenSlots claims slots that the attacker may not run, with the earliest start time.
func stolenSlots(ctx context.Context, l *attacker, _ int, to peer.ID) int {
	id, err := appspec.ParseDocID(l.inputs.victim)
	if err != nil {
		return 0
	}
	raws := [][]byte{l.nodeRecord(1, 1)}
	for slot := range 4 {
		body := must(stmt.Marshal(map[string]any{
			"inst": id[:], "slot": slot, "owner": l.inputs.owner[:], "gen": uint64(crdt.MaxGeneration), "specgen": uint64(1) << 40,
			"phase": "running", "ready": true, "started": 1, "readyat": 1,
		}))
		raws = append(raws, l.signStatement(stmt.Statement{Kind: stmt.KindClaim, Epoch: 1, Seq: uint64(slot + 1), Body: body}))
	}
	if l.publishStatements(ctx, to, raws...) != nil {
		return 0
	}
	return len(raws)
}

// twoSpecs has an owner send each node a different spec for the same version.
func twoSpecs(ctx context.Context, l *attacker, n int, to peer.ID) int {
	admit := must(l.ticket.Join(stmt.KeyOf(l.owner), stmt.RoleOwner, l.began))
	raws := append([][]byte{admit}, instanceStatements(l.net, l.owner, 0)...)
	owner := stmt.KeyOf(l.owner)
	root := must(stmt.Verify(raws[len(raws)-1], l.net))
	id := root.ID
	body := must(stmt.Marshal(map[string]any{
		"dev": owner[:], "ctr": 0, "act": make([]byte, 16), "root": id[:], "ops": map[string]any{"restart": n + 1},
	}))
	raws = append(raws, signBy(l.owner, l.net, stmt.Statement{Kind: stmt.KindSpec, Epoch: 1, Seq: 2, Deps: []stmt.ID{id}, Body: body}))
	if l.publishStatements(ctx, to, raws...) != nil {
		return 0
	}
	return len(raws)
}
