package appspec

import (
	"cmp"

	"github.com/formthefog/formation/crdt/stmt"
)

// Orders are what the nodes are to do now. Neither a rollback nor a restore brings them back.
type Orders struct {
	Phase    Phase
	Paused   bool   `json:",omitzero"` // the replicas sleep at once, and refuse requests
	Restart  uint64 // raise it to restart the replicas with their disks
	Recreate uint64 // raise it to recreate the replicas with empty disks
	// Fallback is the release to return to if this one fails. Its maps and slices are never modified.
	Fallback Fallback
	// Leaving are nodes that the owner no longer names. They hand their replicas and copies over.
	Leaving []stmt.Key
	// Moves and Takeovers are the owner's last orders, by slot.
	Moves     map[int]Move
	Takeovers map[int]Takeover
	// Restores are the unfinished restores, by slot.
	Restores map[int]Restore
	// HeldFor lists secrets that the owner has yet to set; "$" in front marks a variable. While it
	// is not empty, the replicas run no program of the pack.
	HeldFor []string
}

var orderKeys = []key{
	value(keyPhase, func(s *Spec) *string { return (*string)(&s.Phase) }, stmt.Text, IsValidWord).signedBy((*differ).diffPhase),
	flag("paused", func(s *Spec) *bool { return &s.Paused }),
	value("restart", func(s *Spec) *uint64 { return &s.Restart }, stmt.Uint, IsValidCounter),
	value("recreate", func(s *Spec) *uint64 { return &s.Recreate }, stmt.Uint, IsValidCounter),
	{name: KeyFallback, read: readFallback, diff: func(d *differ, old, now *Spec) { d.diffFallback(&old.Fallback, &now.Fallback) }},
	list("leaving", func(s *Spec) *[]stmt.Key { return &s.Leaving }, ReadKeys, anyValue).ofOwner(),
	bySlot("move/", func(s *Spec) *map[int]Move { return &s.Moves }, Move.isValid),
	bySlot("takeover/", func(s *Spec) *map[int]Takeover { return &s.Takeovers }, Takeover.isValid).ofOwner(),
	bySlot("restore/", func(s *Spec) *map[int]Restore { return &s.Restores }, Restore.isValid),
	list("heldfor", func(s *Spec) *[]string { return &s.HeldFor }, readTexts, isValidHold),
}

// Phase is the state that an owner wants for an instance.
type Phase string

// The wanted phases. A zero Phase reads as PhaseRunning.
const (
	PhaseRunning Phase = "running"
	PhaseStopped Phase = "stopped"
)

// diffPhase signs no key for PhaseRunning.
func (d *differ) diffPhase(old, now *Spec) {
	if phase := cmp.Or(now.Phase, PhaseRunning); phase != cmp.Or(old.Phase, PhaseRunning) {
		d.setOrRemove(keyPhase, phase, phase == PhaseRunning, IsValidWord(string(phase)))
	}
}
