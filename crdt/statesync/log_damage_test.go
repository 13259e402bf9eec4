package statesync

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
)

// writeMembers returns the files of a stopped n1 that has admitted itself and others, and where its frames end.
func writeMembers(t *testing.T, w *world, others stmt.Role) (files map[string][]byte, ends []int) {
	t.Helper()
	fsys := newMemFS(1)
	r := w.open(t, fsys, false)
	for _, raw := range [][]byte{w.admit("n1", stmt.RoleNode), w.admit("a", others), w.admit("b", others)} {
		if _, err := r.Submit(context.Background(), raw); err != nil {
			t.Fatal(err)
		}
		ends = append(ends, int(r.log.sizeBytes()))
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	return map[string][]byte{logName: fsys.dir[logName].data, extentName: fsys.dir[extentName].data}, ends
}

// wantAfterDamage starts n1 twice with a damaged log, and checks what it has and reports.
func wantAfterDamage(t *testing.T, what string, w *world, files map[string][]byte, log []byte, members int, awaits, hasGaps bool) {
	t.Helper()
	fsys := image(files)
	fsys.dir[logName].data, fsys.dir[logName].synced = log, len(log)
	for boot := range 2 {
		r := w.open(t, fsys, true)
		if got := len(r.View().Members()); got != members || r.HasLostState() != awaits || r.HasGaps() != hasGaps {
			t.Fatalf("%s, boot %d: %d members, awaits a peer: %v, has gaps: %v; want %d, %v, %v",
				what, boot, got, r.HasLostState(), r.HasGaps(), members, awaits, hasGaps)
		}
		if (r.Recovered() == LogWhole) != (boot == 1) {
			t.Fatalf("%s, boot %d: the log is %s", what, boot, r.Recovered())
		}
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestAFlippedBitLosesNothing(t *testing.T) {
	w := newWorld(t)
	files, ends := writeMembers(t, w, stmt.RoleOwner)
	for i := range files[logName] {
		for bit := range 8 {
			if i >= len(logMagic)+frameHeader && bit != i%8 { // every bit of the headers, and one of each other byte
				continue
			}
			log := slices.Clone(files[logName])
			log[i] ^= 1 << bit
			wantAfterDamage(t, fmt.Sprintf("byte %d, bit %d", i, bit), w, files, log, len(ends), false, false)
		}
	}
}

func TestAnOverwrittenByteLosesOnlyItsStatement(t *testing.T) {
	for _, others := range []stmt.Role{stmt.RoleOwner, stmt.RoleNode} {
		w := newWorld(t)
		files, ends := writeMembers(t, w, others)
		for _, start := range []int{len(logMagic), ends[0], ends[1]} {
			for _, i := range []int{0, 1, 3, 4, frameHeader, 100} {
				log := slices.Clone(files[logName])
				log[start+i] ^= 0xff
				wantAfterDamage(t, fmt.Sprintf("byte %d", start+i), w, files, log, len(ends)-1, others == stmt.RoleNode, others == stmt.RoleOwner)
			}
		}
	}
}

func TestALossIsToldFromATornWrite(t *testing.T) {
	w := newWorld(t)
	files, ends := writeMembers(t, w, stmt.RoleOwner)
	whole := files[logName]
	for _, tt := range []struct {
		name            string
		log             []byte
		members         int
		awaits, hasGaps bool
	}{
		{"a torn write", slices.Concat(whole, whole[ends[0]:ends[1]-1]), 3, false, false},
		{"an overwritten header", slices.Concat(make([]byte, len(logMagic)), whole[len(logMagic):]), 3, false, false},
		{"cut inside a frame", whole[:ends[1]+20], 2, false, true},
		{"cut between two frames", whole[:ends[1]], 2, false, true},
		{"emptied", nil, 0, true, false},
		{"overwritten", bytes.Repeat([]byte{7}, len(whole)), 0, true, false},
	} {
		wantAfterDamage(t, tt.name, w, files, slices.Clone(tt.log), tt.members, tt.awaits, tt.hasGaps)
	}
}

func TestANodeThatLosesAllTraceOfItsPeersWaitsForThem(t *testing.T) {
	w := newWorld(t)
	files, ends := writeMembers(t, w, stmt.RoleNode)
	wantAfterDamage(t, "cut", w, files, slices.Clone(files[logName][:ends[0]]), 1, true, false)
}

func TestALogWithoutAnExtentKeepsWhatFollowsItsDamage(t *testing.T) {
	w := newWorld(t)
	files, ends := writeMembers(t, w, stmt.RoleOwner)
	delete(files, extentName)
	log := slices.Clone(files[logName])
	clear(log[ends[0]:ends[1]])
	wantAfterDamage(t, "zeros", w, files, log, 2, false, true)
}

// A crash at any moment of a compaction, which shortens the log, is not taken for a loss.
func TestCompactionIsNoLoss(t *testing.T) {
	w := newWorld(t)
	files, _ := writeMembers(t, w, stmt.RoleOwner)
	superseded := w.nodes(3)
	for at, done := 1, false; !done; at++ {
		fsys := image(files)
		r := w.open(t, fsys, true)
		if _, err := r.mergeFromPeer("", superseded, testNow); err != nil {
			t.Fatal(err)
		}
		if err := r.flushLog(); err != nil {
			t.Fatal(err)
		}
		fsys.failAt, fsys.fault = fsys.ops+at, faultCrashAfter
		done = r.log.rewriteWith(r.state.Held()) == nil
		if again := w.open(t, fsys.reboot(), true); again.Recovered() != LogWhole {
			t.Fatalf("after a crash at operation %d the log is %s", at, again.Recovered())
		}
	}
}
