package backupjobs

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
	"github.com/formthefog/formation/crdt/stmt"
)

// Host has the data of the replicas.
type Host interface {
	// Capture makes a checkpoint, and returns the content of its backup. since is as in series.Write.
	Capture(ctx context.Context, r Replica, checkpoint, since string) (Capture, error)
	CheckpointNames(vm string) ([]string, error)
	DropCheckpoint(vm, name string) error
}

// Capture is a replica at one moment.
type Capture struct {
	series.Source
	Lacks string // what it leaves out, and why
	Close func() error
}

// checkpointPrefix starts the names of the checkpoints of scheduled backups. The last one stays, so that
// the next backup reads only the changes.
const checkpointPrefix = "scheduled-"

const randomLength = 16 // of the rest of such a name

// attempt is one try to back up a replica.
type attempt struct {
	Config
	Replica
	schedule backup.Schedule
	request  *api.BackupRequest // nil: the schedule has asked for it
	isFirst  bool               // this node knows no backup in the place
}

type outcome struct {
	newest  series.Backup // zero if unknown
	isNew   bool          // the attempt has made newest
	lacks   string
	damaged int // earlier backups whose index or objects are not intact
	err     error
}

func (a attempt) run(ctx context.Context) (out outcome) {
	if a.NoFolder != nil && !a.schedule.Place.IsS3() {
		return outcome{err: a.NoFolder}
	}
	to, release, err := a.Places.Open(a.schedule.Place)
	if err != nil {
		return outcome{err: err}
	}
	defer release()
	s := series.Series{Place: to, Owner: a.Spec.Owner, Instance: a.Spec.ID, Slot: a.Slot, Key: series.Key(a.schedule.Key), DraftFile: a.draftFile(a.VM)}
	self := stmt.KeyOf(a.Key)
	if (a.isFirst || a.BeganHere) && a.request == nil { // continue the schedule of the replica's previous node
		list, err := s.List(ctx)
		if err != nil {
			return outcome{err: fmt.Errorf("list the backups: %w", err)}
		}
		if list = slices.DeleteFunc(list, func(b series.Backup) bool { return b.Problem != nil }); len(list) > 0 {
			out.newest = list[len(list)-1]
		}
		mayBeEmpty := a.BeganHere && out.newest.ID != "" && out.newest.Node != self
		// Volumes have a birth, which Write checks. A compose service without volumes expects to lose its files.
		if mayBeEmpty && !a.HasVolumes && a.schedule.Project == nil {
			out.err = a.errBeganAnew()
			return out
		}
		if age := time.Since(out.newest.Made); a.isFirst && !mayBeEmpty && age >= 0 && age < a.schedule.Every() {
			return out
		}
	}
	checkpoint, from := checkpointPrefix+strings.ToLower(rand.Text()[:randomLength]), Capture{Close: func() error { return nil }}
	made, err := s.Write(ctx, a.Key, a.request != nil && a.request.Full, func(since string) (series.Source, error) {
		if err := dropCheckpoints(a.Host, a.VM, since); err != nil { // left by failed attempts
			return series.Source{}, err
		}
		captured, err := a.Host.Capture(ctx, a.Replica, checkpoint, since)
		if err == nil {
			from = captured
		}
		from.MayBeginAnew = a.request != nil || a.Restored
		return from.Source, err
	})
	closeErr := from.Close()
	if series.MayContinue(ctx, err) {
		out.err = err
		return out
	} else if err != nil {
		// Without this, each attempt would use more space. The attempt's own error says more than a failure here.
		if sweepErr := s.Sweep(ctx, self); sweepErr != nil {
			a.Logger.Debug("cannot delete the objects of a failed backup", "instance", a.Spec.ID, "err", sweepErr)
		}
		out.err = err
		if errors.Is(err, series.ErrBeganAnew) {
			out.err = a.errBeganAnew()
		}
		return out
	}
	a.Logger.Info("made a backup", "instance", a.Spec.ID, "slot", a.Slot, "backup", made.ID, "stored_bytes", made.Stored)
	if err = s.Prune(ctx, self, a.schedule.Keep); errors.Is(err, series.ErrBusy) {
		err = nil // a later backup frees the space
	}
	if err = errors.Join(err, closeErr, dropCheckpoints(a.Host, a.VM, checkpoint)); err != nil {
		err = fmt.Errorf("backup %s is made, but old data is not deleted: %w", made.ID, err)
	}
	list, listErr := s.List(ctx)
	if listErr != nil && err == nil {
		err = fmt.Errorf("backup %s is made, but the place cannot be listed: %w", made.ID, listErr)
	}
	list = slices.DeleteFunc(list, func(b series.Backup) bool { return b.Problem == nil })
	return outcome{newest: made, isNew: true, lacks: from.Lacks, damaged: len(list), err: err}
}

// draftFile returns the series.Series.DraftFile of a VM.
func (c Config) draftFile(vm string) string {
	return filepath.Join(filepath.Dir(c.File), "backup-drafts", vm)
}

func (a attempt) errBeganAnew() error {
	return fmt.Errorf("%w; to get that data back: form restore --instance %s/%d; to back up what it has now: form backups now %[2]s/%[3]d",
		series.ErrBeganAnew, a.Spec.Name, a.Slot)
}

// dropCheckpoints deletes the checkpoints of a VM's backups, except the one named keep.
func dropCheckpoints(h Host, vm, keep string) error {
	names, err := h.CheckpointNames(vm)
	for _, name := range names {
		if isOwnCheckpoint(name) && name != keep {
			err = errors.Join(err, h.DropCheckpoint(vm, name))
		}
	}
	return err
}

// isOwnCheckpoint tells the names that an attempt makes from those that an owner might choose.
func isOwnCheckpoint(name string) bool {
	rest, ok := strings.CutPrefix(name, checkpointPrefix)
	return ok && len(rest) == randomLength && strings.Trim(rest, "abcdefghijklmnopqrstuvwxyz234567") == ""
}
