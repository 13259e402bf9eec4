package disks

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/internal/durable"
)

// The disk with a VM's volumes is outside its run directory, in a folder named after the VM. It
// stays there when the VM gets another disk or leaves this host, because it may be the only copy.
// It is deleted AsideRetention after the owner deletes the instance.

const (
	volumesDir  = ".volumes"
	volumesFile = "volumes.json" // volumesNote
)

type volumesNote struct {
	VM      string    `json:"vm"`
	Owner   string    `json:"owner,omitempty"`  // as VM.OwnerKey
	Name    string    `json:"name,omitempty"`   // the VM's host name
	Pack    string    `json:"pack,omitempty"`   // as VM.Pack
	Left    time.Time `json:"left,omitzero"`    // when the VM left this host
	Deleted time.Time `json:"deleted,omitzero"` // when the instance was seen to be deleted
	restoreRequest
	// NoVolumes means that the folder exists only for the checkpoints of the VM's disk.
	NoVolumes bool `json:"no_volumes,omitempty"`
	// For is the VM that takes over these volumes at its next start.
	For string `json:"for,omitempty"`
	// From is the VM that had these volumes before.
	From string `json:"from,omitempty"`
	// Secrets names the secrets that the app needs, separated by spaces.
	Secrets string `json:"secrets,omitempty"`
	// Birth is random, and new whenever the volumes begin empty. Those of acb620b3 have none.
	Birth string `json:"birth,omitempty"`
	// LastWrite is from the end of the copying.
	LastWrite LastWrite `json:"last_write,omitzero"`
	// Superseded equals Left if the replica has gone on with a copy on another node since then.
	Superseded time.Time `json:"superseded,omitzero"`
}

// UnusedVolumes are volumes that no VM on this host uses.
type UnusedVolumes struct {
	VM    string    // its ID
	Owner string    // as VM.OwnerKey
	Name  string    // the VM's host name; empty: not known
	Pack  string    // the last VM.Pack that it ran; empty: unknown
	Bytes uint64    // the size of their disk
	Used  uint64    // bytes allocated on the host
	Since time.Time // when the VM left this host
	// Until is the latest time of their deletion. It is zero while the instance exists.
	Until time.Time
	Gone  bool // the instance was deleted
	Here  bool // the VM is here, and its pack has no volumes
	// Secrets names the secrets that the app needed, separated by spaces.
	Secrets string
	// DiskBytes is the size of the VM's disk, if that is kept with them; see KeepDiskOfDeleted. It counts in Used.
	DiskBytes uint64
	// IsStopping means that the VM is still here, so that it is not known yet whether its disk will be kept.
	IsStopping bool
	// OnlyCheckpoints means that the VM has left neither volumes nor a disk, but perhaps checkpoints of its disk.
	OnlyCheckpoints bool
	// Standby means that they are a standby's or a former holder's copy, which may lack the last writes. A copy that
	// still follows its holder is not listed.
	Standby bool
	// LastWrite is zero if they never had copies.
	LastWrite LastWrite

	dir string
}

// VolumeDir returns the volumes folder of the VM whose run directory is dir.
func VolumeDir(dir string) string {
	return filepath.Join(filepath.Dir(dir), volumesDir, filepath.Base(dir))
}

// VolumeBytes returns the size of a VM's volumes on this host, or 0.
func (s *Store) VolumeBytes(id string) uint64 {
	size, _ := diskSizes(s.pathOf(id, volumesPart))
	return size
}

// Start describes a VM that is about to start.
type Start struct {
	ID, Owner, Hostname, Pack string
	Incarnation               string
	StartID                   string // see the function StartID
}

// PrepareVolumes prepares the folder for a VM's start, and returns the size of its existing disk.
func (s *Store) PrepareVolumes(ctx context.Context, vm Start) (size uint64, err error) {
	dir := s.VolumesOf(vm.ID)
	if isStandby(dir) {
		return 0, ErrStandby
	}
	if err := s.finishRestore(ctx, vm.ID); err != nil {
		return 0, err
	}
	if err := s.takeOverVolumes(ctx, vm.ID); err != nil {
		return 0, err
	}
	note, err := readVolumesNote(dir)
	if err != nil {
		return 0, err
	}
	if note.Owner != "" && vm.Owner != "" && note.Owner != vm.Owner {
		return 0, fmt.Errorf("the volumes of %s belong to another owner", vm.ID)
	}
	want := volumesNote{
		VM: vm.ID, Owner: cmp.Or(vm.Owner, note.Owner), Name: vm.Hostname, Pack: vm.Pack, From: note.From, Secrets: note.Secrets, Birth: note.Birth,
	}
	if !exists(filepath.Join(dir, DiskFile)) {
		want.Birth = rand.Text()
	}
	if note.For == vm.ID {
		want.From = note.VM
	}
	if want.restoreRequest, err = s.carryOutRequest(ctx, vm, note.restoreRequest); err != nil {
		return 0, err
	}
	s.asideMu.Lock()
	defer s.asideMu.Unlock()
	if note != want {
		if err := saveVolumesNote(dir, want); err != nil {
			return 0, err
		}
	}
	info, err := os.Stat(filepath.Join(dir, DiskFile))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("volumes: %w", err)
	}
	return uint64(info.Size()), nil
}

// PrepareDisk is PrepareVolumes for a VM without volumes, whose disk may have checkpoints.
func (s *Store) PrepareDisk(ctx context.Context, vm Start) error {
	note, err := readVolumesNote(s.VolumesOf(vm.ID))
	if err != nil { // only a restore needs the note
		s.log.Warn("cannot look for a checkpoint to restore", "instance", vm.ID, "err", err)
		return nil
	}
	if err := s.finishRestore(ctx, vm.ID); err != nil {
		return err
	}
	left := note.restoreRequest
	if left.ReturnDisk != (DiskTarget{}) {
		if left, err = s.carryOutRequest(ctx, vm, left); err != nil {
			return err
		}
	}
	return s.changeVolumesNote(vm.ID, func(n *volumesNote) {
		if n.restoreRequest == note.restoreRequest {
			n.restoreRequest = left
		}
		if n.NoVolumes {
			n.Left = time.Time{}
		}
	})
}

// noteOwner gives a note to the folder of a VM that never had volumes here. Without the owner, the
// folder would outlive its instance.
func (s *Store) noteOwner(id, owner string) error {
	return s.changeVolumesNote(id, func(n *volumesNote) {
		if n.Owner == "" {
			n.VM, n.Owner, n.NoVolumes = id, owner, !exists(s.pathOf(id, volumesPart))
		}
	})
}

// MarkVolumesLeft records that a VM has left this host.
func (s *Store) MarkVolumesLeft(id string) error {
	s.asideMu.Lock()
	defer s.asideMu.Unlock()
	dir := s.VolumesOf(id)
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	note, err := readVolumesNote(dir)
	if err != nil || !note.Left.IsZero() {
		return err
	}
	note.VM, note.Left = id, s.Now()
	return saveVolumesNote(dir, note)
}

func readVolumesNote(dir string) (note volumesNote, err error) {
	if err := durable.ReadJSONIfExists(filepath.Join(dir, volumesFile), &note); err != nil {
		return note, fmt.Errorf("volumes: %w", err)
	}
	return note, nil
}

func saveVolumesNote(dir string, note volumesNote) error {
	err := os.MkdirAll(dir, 0o700)
	if err == nil {
		err = durable.SaveJSON(filepath.Join(dir, volumesFile), note)
	}
	if err == nil {
		err = durable.SyncFolder(filepath.Dir(dir))
	}
	if err != nil {
		return fmt.Errorf("volumes: %w", err)
	}
	return nil
}

// UnusedVolumes lists the unused volumes on this host, by VM. It reads the file system.
func (s *Store) UnusedVolumes() []UnusedVolumes {
	s.asideMu.Lock()
	defer s.asideMu.Unlock()
	out, err := s.unusedVolumes()
	if err != nil {
		s.log.Error("cannot list unused volumes", "err", err)
	}
	for _, r := range s.host.Replicas() { // VMs whose current pack has no volumes
		if !r.HasVolumes || r.VolumeBytes > 0 || r.DiskBytes == 0 {
			continue
		}
		v := UnusedVolumes{VM: r.ID, Here: true}
		v.Bytes, v.Used = diskSizes(filepath.Join(s.VolumesOf(r.ID), DiskFile))
		out = append(out, v)
	}
	return out
}

func (s *Store) unusedVolumes() ([]UnusedVolumes, error) { return s.listVolumes(false) }

// listVolumes lists the volumes of VMs that have left this host, and with inUse all others too.
func (s *Store) listVolumes(inUse bool) ([]UnusedVolumes, error) {
	root := filepath.Join(s.dir, volumesDir)
	entries, err := durable.ReadDirIfExists(root)
	if err != nil {
		return nil, fmt.Errorf("volumes: %w", err)
	}
	var out []UnusedVolumes
	var errs []error
	for _, e := range entries {
		if _, err := s.host.FindReplica(e.Name()); err == nil && !inUse || !e.IsDir() {
			continue // its VM is here
		}
		v := UnusedVolumes{VM: e.Name(), dir: filepath.Join(root, e.Name())}
		note, err := readVolumesNote(v.dir)
		if err != nil {
			errs = append(errs, err) // the owner is unknown, so keep them
			continue
		}
		v.Owner, v.Since, v.Name, v.Pack, v.Secrets = note.Owner, note.Left, note.Name, note.Pack, note.Secrets
		if note.For != "" && !s.host.IsDeleted(note.For, note.Owner) {
			continue // another VM is about to take them over
		}
		if !note.Deleted.IsZero() {
			v.Until = note.Deleted.Add(AsideRetention)
		}
		v.Gone = !note.Deleted.IsZero() || s.host.IsDeleted(v.VM, v.Owner)
		if v.Standby = isStandby(v.dir); v.Standby && !v.Gone && note.Left.IsZero() {
			continue
		}
		if v.Gone && !v.Standby && !inUse && exists(rootLink(s.runDir(v.VM))) {
			continue // the end of the copying may add the holder's disk
		}
		if v.Standby && v.Pack == "" {
			l, _ := storedLabel(s.runDir(v.VM)) // the volumes can be listed and erased without it
			v.Name, v.Pack, v.Secrets = l.Name, l.Pack, l.Secrets
		}
		v.Standby = v.Standby || !note.Left.IsZero() && note.Superseded.Equal(note.Left)
		v.LastWrite = cmp.Or(findLastWrite(s.runDir(v.VM)), note.LastWrite)
		v.Bytes, v.Used = diskSizes(filepath.Join(v.dir, DiskFile))
		size, used := diskSizes(s.keptDisk(v.VM))
		v.DiskBytes, v.Used = size, v.Used+used
		v.OnlyCheckpoints = note.NoVolumes && v.Bytes+v.DiskBytes == 0
		out = append(out, v)
	}
	return out, errors.Join(errs...)
}

// tidyVolumes deletes the expired volumes of deleted instances. If the host's disk is nearly full,
// it deletes them earlier, oldest first.
func (s *Store) tidyVolumes() error {
	all, err := s.unusedVolumes()
	errs := []error{err}
	var sum uint64
	var gone []UnusedVolumes
	for _, v := range all {
		if v.OnlyCheckpoints && exists(copyDir(s.runDir(v.VM))) { // the end of the copying may add a disk
			continue
		}
		if !v.Gone { // the note counts too, because the state may forget a deletion within the week
			continue
		}
		if v.Until.IsZero() && !v.OnlyCheckpoints {
			note, err := readVolumesNote(v.dir)
			if err == nil {
				note.Deleted = s.Now()
				err = saveVolumesNote(v.dir, note)
			}
			if err != nil && !isDiskFull(err) { // on a full disk, go on and free their space
				errs = append(errs, err)
				continue
			}
			s.log.Info("keeping the volumes of a deleted instance until they expire", "instance", v.VM, "days", int(AsideRetention.Hours()/24))
			v.Until = note.Deleted.Add(AsideRetention)
		}
		sum += v.Used
		gone = append(gone, v)
	}
	slices.SortFunc(gone, func(a, b UnusedVolumes) int { return a.Until.Compare(b.Until) })
	for _, v := range gone {
		why := "they have expired"
		if v.OnlyCheckpoints {
			why = "there are only checkpoints of its disk"
		} else if s.Now().Before(v.Until) {
			free, err := s.Free()
			if err != nil {
				return errors.Join(append(errs, err)...)
			}
			if free >= (free+sum)/asideReserve {
				continue
			}
			why = "the host's disk is nearly full"
		}
		sum -= v.Used
		unlock, ok := s.TryLock(v.VM)
		if !ok {
			break // the next call deletes these volumes, rather than this call newer ones
		}
		s.log.Info("deleting the volumes of a deleted instance", "instance", v.VM, "since", v.Since, "why", why)
		errs = append(errs, s.removeDirLocked(v.dir))
		unlock()
	}
	return errors.Join(errs...)
}

// NoteVolumesPack records the pack that the volumes of a running VM belong to now.
func (s *Store) NoteVolumesPack(id, pack string) error {
	return s.changeVolumesNote(id, func(n *volumesNote) { n.Pack = pack })
}

// NoteVolumesSecrets records the names of the secrets that a running VM's app needs. Secrets are
// deleted with their instance, and a later restore must not start the app without them.
func (s *Store) NoteVolumesSecrets(id string, names []string) error {
	return s.changeVolumesNote(id, func(n *volumesNote) { n.Secrets = strings.Join(names, " ") })
}

func (s *Store) changeVolumesNote(id string, change func(*volumesNote)) error {
	s.asideMu.Lock()
	defer s.asideMu.Unlock()
	note, err := readVolumesNote(s.VolumesOf(id))
	before := note
	change(&note)
	if err != nil || note == before {
		return err
	}
	return saveVolumesNote(s.VolumesOf(id), note)
}
