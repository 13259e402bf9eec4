// Package disks keeps the files that hold the data of a node's VMs: volumes, their checkpoints, and
// disks that were set aside. It starts no VM. It learns about VMs through Host, and asks a running
// one for a copy of its volumes through RunningVM.
//
// Guarantees:
//   - A checkpoint that includes a VM's disk has disk and volumes of one moment.
//   - After a crash at any step, the volumes have their old or their new content, and every
//     checkpoint that was complete is intact.
//   - Volumes, and a disk in use that has data, are kept for a while after their instance was deleted. A restore saves the content that
//     it replaces as a checkpoint.
//   - A copy of one VM's volumes delays that of another only if both do not fit on the host's disk.
//   - The names of files and folders never change, because they are stored, and running shims use them too.
//
// It does not guarantee that set-aside disks and automatic checkpoints stay: they are deleted early
// when the host's disk is nearly full. It never reads the file system inside a disk.
package disks

import (
	"context"
	"log/slog"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/internal/codes"
)

// Files that the Store shares with the Manager and the shim.
const (
	DiskFile       = "disk.raw"   // in a run directory, a folder of volumes, or a checkpoint
	DefinitionFile = "vm.json"    // in a run directory; see definition
	StateFile      = "state.json" // likewise; see ending
)

// IDPattern matches the IDs of VMs, which are also the names of their folders.
var IDPattern = regexp.MustCompile(`^[A-Za-z0-9_-][A-Za-z0-9._-]{0,127}$`)

// NextSuffix ends the name of the run directory of a VM that starts beside a replica's current VM.
// The rest of the name is the replica's ID, which both VMs have.
const NextSuffix = ".next"

func idOfRunDir(name string) string { return strings.TrimSuffix(name, NextSuffix) }

// Host tells a Store about the VMs of its node. Its methods must not call the Store.
type Host interface {
	// Replicas lists the VMs that are desired or still exist.
	Replicas() []Replica
	// FindReplica returns an error if the VM is not on this host.
	FindReplica(id string) (Replica, error)
	// DesiredStart returns the StartID that the VM's owner asks for now, or "" if none is known.
	DesiredStart(id string) string
	// DesiredRestore returns the ID of the restore that the VM's owner asks for now, or "". known is
	// false if the host does not know the owner's wish yet.
	DesiredRestore(id string) (restore string, known bool)
	// IsDeleted reports whether the owner has deleted the VM's instance.
	IsDeleted(id, owner string) bool
}

// Replica is the state of one VM at one moment.
type Replica struct {
	ID                     string
	Owner                  string        // as VM.OwnerKey; empty: unknown
	Name, Pack             string        // of its last start
	DesiredDisk            DiskTarget    // zero: unknown
	Written                codes.Written // on its disk
	DesiredPack            string        // empty unless it is to run
	DiskBytes, VolumeBytes uint64        // of its last start; 0: none
	HasVolumes             bool          // a guest has left data in its volumes
	Running                bool          // it has booted, and is not failing
	StartedAt              time.Time
	Launches               int       // grows before each start
	VM                     RunningVM // nil: no process uses its disks
}

// RunningVM is a VM whose disks are in use, so that only it can copy them.
type RunningVM interface {
	// CopyVolumes returns when the copy is complete.
	CopyVolumes(ctx context.Context, r CopyRequest) (Copy, error)
}

// CopyRequest asks a running VM for a copy of its volumes, its disk, or both at one moment.
type CopyRequest struct {
	Name string // the file to create for the volumes, in their folder; "": no copy of them
	// DiskName and DiskSince are like Name and Since, for the disk.
	DiskName, DiskSince string
	// Mark identifies this copy. If Since is the Mark of the VM's last copy, the VM may copy only
	// the later changes.
	Since, Mark string
	Room        uint64 // the VM refuses a whole copy that needs more bytes
	Stop        bool   // stop the VM, and copy the final content
	Background  bool   // nobody waits for the copy, so it should spare the host's disk
	// OffersDraft lets the VM answer with Copy.WantsDraft instead of copying a whole disk.
	OffersDraft bool
}

// Copy describes the file that a VM wrote.
type Copy struct {
	Whole     bool // the whole disk, not only the changes
	Raw       bool // a raw disk, not a qcow2 image
	DiskWhole bool // like Whole, for CopyRequest.DiskName
	Unchanged bool // there are no files, because nothing has changed since the earlier copy
	// WantsDraft means that there are no files. For the disks that Whole and DiskWhole name, the VM has begun to track
	// the changes since Mark. Their files have all that the guest had written until then.
	WantsDraft bool
}

// Options configure a Store.
type Options struct {
	Dir             string        // absolute; contains one run directory per VM
	CheckpointEvery time.Duration // 0 disables automatic checkpoints
	Host            Host
	Logger          *slog.Logger
}

// Store manages the disks below one folder. It is safe for concurrent use.
type Store struct {
	// Now and Free, the free bytes of the file system, are replaced only by tests, before Run.
	Now  func() time.Time
	Free func() (uint64, error)

	dir             string
	checkpointEvery time.Duration
	host            Host
	log             *slog.Logger
	tidy            chan struct{} // wakes tidyAside; buffered

	pruning    sync.Mutex // held by PruneCheckpoints
	receiving  sync.Mutex // held while a checkpoint arrives
	bindingsMu sync.Mutex // held while a bindingsFile changes
	asideMu    sync.Mutex // held while folders move, or the note of any volumes changes

	nextWork  sync.Map // by VM: the channel of NextWork
	space     reservations
	admitting sync.Mutex   // held by admitFirstAuto
	firstAuto atomic.Int64 // bytes of the first automatic checkpoints that are being made

	mu              sync.Mutex
	locked          map[string]chan struct{} // by VM; see lock.go
	lastAutoAttempt map[string]time.Time     // by VM: the last attempt at an automatic checkpoint
}

// NewStore returns a Store. It does not touch any file.
func NewStore(o Options) *Store {
	return &Store{Now: time.Now, Free: func() (uint64, error) { return FreeBytes(o.Dir) },
		dir: o.Dir, checkpointEvery: o.CheckpointEvery, host: o.Host, log: o.Logger,
		tidy: make(chan struct{}, 1), locked: map[string]chan struct{}{}, lastAutoAttempt: map[string]time.Time{}}
}

// Run makes automatic checkpoints and deletes what has expired. It returns nil when ctx ends.
func (s *Store) Run(ctx context.Context) error {
	var loops sync.WaitGroup
	loops.Go(func() { s.tidyAside(ctx) })
	loops.Go(func() { s.runAutoCheckpoints(ctx) })
	loops.Wait()
	return nil
}

// VolumesOf returns the folder of a VM's volumes.
func (s *Store) VolumesOf(id string) string { return VolumeDir(filepath.Join(s.dir, id)) }
