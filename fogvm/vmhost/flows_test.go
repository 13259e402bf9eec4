package vmhost

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// A flow is a node's part of one command. After a fault the owner runs it again.
type flow struct {
	name    string
	prepare func(*tableHost)
	run     func(*tableHost) error
	done    error            // an error that run may return the second time
	rows    int              // of the volumes afterwards
	kept    []int            // the different numbers of rows that checkpoints have afterwards
	check   func(*tableHost) // anything else
}

func takeNine(h *tableHost) error { return h.TakeCheckpoint(h.t.Context(), h.vm.ID, "rows-9", "") }

func removal(name string, kept ...int) flow {
	return flow{name: "checkpoint rm " + name, done: ErrNoCheckpoint, rows: 9, kept: kept,
		run: func(h *tableHost) error { return h.DropCheckpoint(h.vm.ID, name) },
		check: func(h *tableHost) {
			must(h.t, h.TakeCheckpoint(h.t.Context(), h.vm.ID, name, "the name is free again"))
		}}
}

func (h *tableHost) restore(name string) error {
	if err := h.RequestRestore(h.vm.ID, name); err != nil {
		return err
	}
	h.vm.Restart++
	return h.converge()
}

func (h *tableHost) release(pack, disk string) error {
	h.vm.Pack, h.vm.Incarnation = pack, disk
	return h.converge()
}

func (h *tableHost) backUp(name string) {
	must(h.t, h.SendCheckpoint(h.t.Context(), h.vm.ID, name, &h.backup, func(int64) error { return nil }))
}

func restoreBackup(h *tableHost) error {
	err := h.ReceiveCheckpoint(h.t.Context(), h.vm.ID, "restored", "", bytes.NewReader(h.backup.Bytes()))
	if err != nil && !errors.Is(err, ErrCheckpointName) {
		return err
	}
	if err := h.restore("restored"); err != nil {
		return err
	}
	return h.DropCheckpoint(h.vm.ID, "restored")
}

func firstDiskIsBack(h *tableHost) {
	must(h.t, h.release("first", "1"))
	if n := h.rows(filepath.Join(h.cfg.Dir, h.vm.ID, rundir.DiskFile)); n != 2 {
		h.t.Errorf("the first disk has %d rows, want 2", n)
	}
}

// makeGarbage leaves an expired disk, expired volumes and expired checkpoints below rows-11.
func makeGarbage(h *tableHost) {
	must(h.t, h.disks.TakePeriodicCheckpoint(h.t.Context(), h.vm.ID))
	must(h.t, h.release("second", "2"))
	must(h.t, takeNine(h)) // the checkpoint of the release has these rows too, but gives way on a full disk
	h.insert(10)
	must(h.t, h.disks.TakePeriodicCheckpoint(h.t.Context(), h.vm.ID))
	h.insert(11)
	must(h.t, h.TakeCheckpoint(h.t.Context(), h.vm.ID, "rows-11", ""))
	must(h.t, os.Mkdir(h.disks.VolumesOf("old-0"), 0o700))
	must(h.t, durable.SaveJSON(filepath.Join(h.disks.VolumesOf("old-0"), "volumes.json"), map[string]any{"vm": "old-0", "left": h.clock, "deleted": h.clock}))
	h.deleted["old-0"], h.clock = true, h.clock.Add(AsideRetention+time.Hour)
}

func noGarbage(h *tableHost) {
	left, err := filepath.Glob(filepath.Join(h.cfg.Dir, trashPrefix+"*"))
	if err != nil || len(left) > 0 || len(h.AsideDisks()) > 0 || len(h.UnusedVolumes()) > 0 {
		h.t.Errorf("left: %v, %+v, %+v, %v", left, h.AsideDisks(), h.UnusedVolumes(), err)
	}
}

var flows = []flow{
	{name: "checkpoint create", run: takeNine, done: ErrCheckpointName, rows: 9, kept: []int{3, 4, 8, 9}},
	{name: "checkpoint create while stopped", run: takeNine, done: ErrCheckpointName, rows: 9, kept: []int{3, 4, 8, 9},
		prepare: func(h *tableHost) { h.vm.Run = false; must(h.t, h.converge()) }},
	removal("rows-3", 4, 8), removal("rows-4", 3, 8), removal("rows-8", 3, 4),
	{name: "checkpoint restore", run: func(h *tableHost) error { return h.restore("rows-4") }, rows: 4, kept: []int{3, 4, 8, 9}},
	// On a full disk a release proceeds without its checkpoint, so make rows-9 first.
	{name: "release or commit", rows: 9, kept: []int{3, 4, 8, 9}, check: firstDiskIsBack,
		prepare: func(h *tableHost) {
			must(h.t, takeNine(h))
			f, err := os.OpenFile(h.volumes(), os.O_WRONLY, 0)
			must(h.t, err)
			_, err = f.WriteAt([]byte("a change beside the table"), place(40))
			must(h.t, errors.Join(err, f.Close()))
		},
		run: func(h *tableHost) error { return h.release("second", "2") }},
	{name: "rollback", rows: 9, kept: []int{3, 4, 8, 9}, check: firstDiskIsBack,
		prepare: func(h *tableHost) { must(h.t, h.release("second", "2")) },
		run:     func(h *tableHost) error { return h.release("first", "1") }},
	{name: "restore", prepare: func(h *tableHost) { h.backUp("rows-4") }, run: restoreBackup, rows: 4, kept: []int{3, 4, 8, 9}},
	{name: "restore that the spec names", prepare: func(h *tableHost) { h.backUp("rows-4") }, rows: 4, kept: []int{3, 4, 8, 9},
		run: func(h *tableHost) error {
			if err := h.upload("r1"); err != nil {
				return err
			}
			h.vm.Restore = "r1"
			return h.converge()
		},
		check: func(h *tableHost) { h.wantRestored("r1", 4) }},
	{name: "checkpoint that the spec names", rows: 4, kept: []int{3, 4, 8, 9},
		prepare: func(h *tableHost) { h.bind("r1", "rows-4") },
		run: func(h *tableHost) error {
			h.vm.Restore = "r1"
			return h.converge()
		},
		check: func(h *tableHost) { h.wantRestored("r1", 4) }},
	{name: "restore --deleted that the spec names", rows: 9, kept: []int{0, 3, 4, 8},
		prepare: func(h *tableHost) { h.replace("new-0") },
		run: func(h *tableHost) error {
			if err := h.TransferVolumes("web-0", "new-0", "olga"); err != nil {
				return err
			}
			h.vm.Restore = "web-0"
			return h.converge()
		},
		check: func(h *tableHost) {
			h.wantRestored("web-0", 9)
			if n := h.rows(filepath.Join(h.cfg.Dir, h.vm.ID, rundir.DiskFile)); n != 2 {
				h.t.Errorf("the disk has %d rows, want the 2 of the deleted instance", n)
			}
		}},
	{name: "restore --deleted", rows: 9, kept: []int{0, 3, 4, 8},
		prepare: func(h *tableHost) { h.replace("new-0") },
		run: func(h *tableHost) error {
			if err := h.TransferVolumes("web-0", "new-0", "olga"); err != nil {
				return err
			}
			h.vm.Restart++
			return h.converge()
		}},
	{name: "garbage collection", prepare: makeGarbage, rows: 11, kept: []int{3, 4, 8, 9, 11}, check: noGarbage,
		run: func(h *tableHost) error { return errors.Join(h.disks.PruneCheckpoints(), h.disks.Tidy()) }},
}

func (f flow) host(t *testing.T, dir string) *tableHost {
	h := newTableHost(t, dir)
	if f.prepare != nil {
		f.prepare(h)
	}
	return h
}

// recovers checks that after a fault the VM has its old or new rows, and the flow can finish.
func (f flow) recovers(h *tableHost, had int) {
	h.noLeftovers()
	must(h.t, h.converge())
	if n := h.rows(h.volumes()); n != had && n != f.rows {
		h.t.Errorf("the VM starts with %d rows, want %d or %d", n, had, f.rows)
	}
	h.checkpointRows()
	if err := f.run(h); err != nil && !errors.Is(err, f.done) {
		h.t.Fatalf("the retry failed: %v", err)
	}
	f.finished(h)
	if f.check != nil {
		f.check(h)
	}
}

func (f flow) finished(h *tableHost) {
	if n := h.rows(h.volumes()); n != f.rows {
		h.t.Errorf("the volumes have %d rows, want %d", n, f.rows)
	}
	if got := h.checkpointRows(); !slices.Equal(slices.Compact(slices.Sorted(maps.Values(got))), f.kept) {
		h.t.Errorf("the checkpoints have %v rows, want %v", got, f.kept)
	}
}

// A new Manager finds the files as they were at one step: no deferred call has cleaned up.
func TestFlowsSurviveAKillAtEachStep(t *testing.T) {
	testtier.NeedSlow(t)
	tempInMemory(t)
	for _, f := range flows {
		t.Run(f.name, func(t *testing.T) {
			type step struct {
				name, dir string
				vm        vmspec.VM
			}
			var steps []step
			h := f.host(t, t.TempDir())
			had := h.rows(h.volumes())
			must(h.t, eachStep(func() error { return f.run(h) }, func(n int, what string) {
				steps = append(steps, step{fmt.Sprint(n, " ", what), t.TempDir(), h.vm})
				copySparse(t, steps[n].dir, h.cfg.Dir)
			}))
			f.finished(h)
			if len(steps) < 4 {
				t.Errorf("only %d steps", len(steps))
			}
			for _, s := range steps {
				t.Run(s.name, func(t *testing.T) {
					h.t, h.vm = t, s.vm
					h.boot(s.dir)
					f.recovers(h, had)
				})
			}
		})
	}
}

// The flow succeeds, or reports the lack of space.
func TestFlowsSurviveAFullDiskAtEachStep(t *testing.T) {
	testtier.NeedSlow(t)
	tempInMemory(t)
	for _, f := range flows {
		for step, reached := 0, true; reached; step++ {
			reached = false
			t.Run(fmt.Sprint(f.name, "/", step), func(t *testing.T) {
				dir, fill, empty := smallDisk(t)
				h := f.host(t, dir)
				had := h.rows(h.volumes())
				var filled error
				err := eachStep(func() error { return f.run(h) }, func(n int, what string) {
					if n == step {
						t.Log("full at", what)
						reached, filled = true, fill()
					}
				})
				must(h.t, errors.Join(filled, empty()))
				switch {
				case err == nil:
					f.finished(h)
				case strings.HasPrefix(f.name, "checkpoint rm"), f.name == "garbage collection":
					t.Errorf("freeing space failed on a full disk: %v", err)
				case !strings.Contains(err.Error(), syscall.ENOSPC.Error()) && !strings.Contains(err.Error(), "to spare"):
					t.Errorf("the error does not mention the lack of space: %v", err)
				}
				f.recovers(h, had)
			})
		}
	}
}

// A backup that is cut off at any block, or within one, leaves nothing on the node.
func TestRestoreSurvivesACutAtEachBlock(t *testing.T) {
	h := newTableHost(t, t.TempDir())
	h.backUp("rows-4")
	for block := range int64(5) {
		for _, at := range []int64{blocks.TransferSize(block) - 1, blocks.TransferSize(block), blocks.TransferSize(block+1) - 1} {
			if err := h.ReceiveCheckpoint(t.Context(), "web-0", "restored", "", io.LimitReader(bytes.NewReader(h.backup.Bytes()), at)); err == nil {
				t.Fatalf("a backup truncated to %d of %d bytes was accepted", at, h.backup.Len())
			}
			h.noLeftovers()
		}
	}
	must(h.t, restoreBackup(h))
	flow{rows: 4, kept: []int{3, 4, 8, 9}}.finished(h)
}

// A second backup deletes the checkpoint that the first still reads.
func TestBackupOfACheckpointThatIsDeletedMeanwhile(t *testing.T) {
	h := newTableHost(t, t.TempDir())
	must(h.t, h.SendCheckpoint(t.Context(), "web-0", "rows-3", &h.backup, func(int64) error { return h.DropCheckpoint("web-0", "rows-3") }))
	must(h.t, restoreBackup(h))
	flow{rows: 3, kept: []int{4, 8, 9}}.finished(h)
}

// The owner deletes the instance of an interrupted form restore --deleted, and tries again.
func TestVolumesSurviveDeletionOfTheTransferTarget(t *testing.T) {
	h := newTableHost(t, t.TempDir())
	for _, heir := range []string{"new-0", "newer-0"} {
		h.replace(heir)
		must(h.t, h.TransferVolumes("web-0", heir, "olga"))
	}
	h.vm.Restart++
	must(h.t, h.converge())
	flow{rows: 9, kept: []int{0, 3, 4, 8}}.finished(h)
}
