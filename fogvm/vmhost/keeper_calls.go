package vmhost

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/guestwire/logfile"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/filecall"
	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/fogvm/vmhost/internal/vmspec"
	"github.com/formthefog/formation/internal/durable"
)

// These calls are all that a shim can do beyond its own process. A guest may have taken the shim over,
// so no call takes a free path, a process ID or a free argument for QEMU. Keeper and shim are always the
// same program, so the calls need not stay compatible.

type keeperOp string

const (
	askSaveStatus     keeperOp = "save-status"    // Status
	askOpenLog        keeperOp = "open-log"       // Name, Rotate; gives the file
	askOpenHostFile   keeperOp = "open-host-file" // Name, see guestnet.OpenHostFile; gives the file
	askUseLogFiles    keeperOp = "use-log-files"  // Log; gives Log
	askOpenDisk       keeperOp = "open-disk"      // gives the file, to a VM that awaits its log
	askGrowDisk       keeperOp = "grow-disk"      // Disk, Bytes; gives Sizes[Disk]
	askCreateCopies   keeperOp = "create-copies"  // Copies, and the room in Bytes; gives Sizes and the files
	askRemoveCopies   keeperOp = "remove-copies"  // Copies
	askNoteUsage      keeperOp = "note-usage"     // Usage; gives Usage
	askTakeRoom       keeperOp = "take-room"      // Bytes; gives HasRoom
	askCreateImage    keeperOp = "create-image"   // gives the file
	askAdoptRunDir    keeperOp = "adopt-run-dir"
	askLaunchVM       keeperOp = "launch-vm"     // FromTemplate or Wakes; gives PID, BridgeProblem and the sockets
	askAwaitVM        keeperOp = "await-vm"      // fails if QEMU has failed
	askSignalVM       keeperOp = "signal-vm"     // Kill
	askAllowAddress   keeperOp = "allow-address" // Address
	askReportHungBoot keeperOp = "report-hung"   // gives the next Accel
	askReportGoodBoot keeperOp = "report-agent-up"
)

type keeperRequest struct {
	Op           keeperOp             `json:"op"`
	Status       Status               `json:"status,omitzero"`
	Name         string               `json:"name,omitempty"`
	Rotate       bool                 `json:"rotate,omitempty"`
	Log          logged.SourceRequest `json:"log,omitzero"`
	Disk         int                  `json:"disk,omitempty"` // logged.Root or logged.Volumes
	Bytes        uint64               `json:"bytes,omitempty"`
	Copies       [2]copyFile          `json:"copies,omitzero"` // by disk
	FromTemplate bool                 `json:"from_template,omitempty"`
	Wakes        *vmspec.Machine      `json:"wakes,omitempty"`
	Kill         bool                 `json:"kill,omitempty"` // otherwise SIGINT
	Usage        shimUsage            `json:"usage,omitzero"`
	Address      netip.Addr           `json:"address,omitzero"`
}

// copyFile is the target of QEMU's copy of a disk.
type copyFile struct {
	Name  string `json:"name"` // "": the disk is not copied
	Whole bool   `json:"whole"`
}

type keeperReply struct {
	Log           logged.SourceReply `json:"log,omitzero"`
	Sizes         logged.Sizes       `json:"sizes,omitzero"`
	PID           int                `json:"pid,omitempty"`
	BridgeProblem string             `json:"bridge_problem,omitempty"`
	Usage         VMUsage            `json:"usage,omitzero"`
	Accel         string             `json:"accel,omitempty"`
	HasRoom       bool               `json:"has_room,omitempty"`
}

// keeperClient is keeper.answer, as the shim reaches it.
type keeperClient filecall.Handler[keeperRequest, keeperReply]

// tell makes a call that gives nothing.
func (call keeperClient) tell(r keeperRequest) error {
	_, _, err := call(r)
	return err
}

func (call keeperClient) open(r keeperRequest) (*os.File, error) {
	_, files, err := call(r)
	if err != nil {
		return nil, err
	}
	return files[0], nil
}

func (call keeperClient) logNamed(name string) logfile.LogOpener {
	return func(rotate bool) (*os.File, error) {
		return call.open(keeperRequest{Op: askOpenLog, Name: name, Rotate: rotate})
	}
}

func (call keeperClient) openHostFile(path string) (*os.File, error) {
	return call.open(keeperRequest{Op: askOpenHostFile, Name: path})
}

func (call keeperClient) useLogFiles(r logged.SourceRequest) (logged.SourceReply, []*os.File, error) {
	reply, files, err := call(keeperRequest{Op: askUseLogFiles, Log: r})
	return reply.Log, files, err
}

// shimLogs are the files of the run directory to which a shim may append.
var shimLogs = []string{shimLog, consoleLog, appLog}

func errRefused(r keeperRequest) error {
	return fmt.Errorf("the VM's keeper refuses the request %q: %w", r.Op, fs.ErrPermission)
}

func (k *keeper) answer(r keeperRequest) (reply keeperReply, files []*os.File, err error) {
	giveFile := func(f *os.File, failure error) {
		if err = failure; err == nil {
			files = append(files, f)
		}
	}
	switch r.Op {
	case askSaveStatus:
		k.noteReady(r.Status.Ready)
		err = k.saveStatus(r.Status)
	case askNoteUsage:
		reply.Usage = k.noteShimUsage(r.Usage)
	case askOpenLog:
		err = errRefused(r)
		if slices.Contains(shimLogs, r.Name) {
			giveFile(logfile.LogAt(k.pathOf(r.Name))(r.Rotate))
		}
	case askOpenHostFile:
		giveFile(guestnet.OpenHostFile(r.Name))
	case askUseLogFiles:
		err = errRefused(r)
		if k.spec.HasLog() && k.ownsDisks() && k.isInRunDir() {
			reply.Log, files, err = k.logFiles(r.Log)
		}
	case askOpenDisk:
		err = errRefused(r)
		if k.spec.AwaitsLog() && !k.isInRunDir() {
			giveFile(os.OpenFile(k.pathOf(diskFile), os.O_RDWR, 0))
		}
	case askGrowDisk:
		reply.Sizes, err = k.growDisk(r)
	case askCreateCopies:
		reply.Sizes, files, err = k.createCopies(r)
	case askRemoveCopies:
		err = k.removeCopies(r)
	case askTakeRoom:
		reply.HasRoom, err = k.takeRoom(r.Bytes)
	case askCreateImage:
		giveFile(sleep.CreateFile(k.ownDir(), k.spec.VM.MemoryBytes))
	case askAdoptRunDir:
		err = k.adoptRunDir(r)
	case askLaunchVM:
		return k.launchVM(r)
	case askAwaitVM:
		err = k.awaitVM(r)
	case askSignalVM:
		err = k.signalVM(r.Kill)
	case askAllowAddress:
		err = k.allowAddress(r.Address)
	case askReportHungBoot:
		reply.Accel = k.fallBackToEmulation()
	case askReportGoodBoot:
		k.recordBoot()
	default:
		err = errRefused(r)
	}
	return reply, files, err
}

// savedState is the content of stateFile. Only the keeper says which processes the VM has, because the
// Manager may kill them.
type savedState struct {
	Status
	KeeperPID int `json:"keeper_pid,omitempty"` // 0: the shim is the only process, as in released versions
}

func (k *keeper) saveStatus(st Status) error {
	st.ID, st.Incarnation, st.Next = k.spec.VM.ID, k.spec.VM.Incarnation, nil
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.isClosed {
		return os.ErrClosed
	}
	k.last = st
	st.ShimPID, st.PID = k.shimPID, k.qemuPID()
	return durable.WriteJSON(k.pathOf(stateFile), savedState{st, os.Getpid()})
}

func (k *keeper) ownsDisks() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return !k.arrives
}

// isInRunDir reports whether the VM's folder is the replica's run directory by now.
func (k *keeper) isInRunDir() bool {
	own, ownErr := os.Stat(k.ownDir())
	run, runErr := os.Stat(k.dir)
	return k.pinnedDir == "" || ownErr == nil && runErr == nil && os.SameFile(own, run)
}

// diskPath returns "" unless the VM may use a disk with that number.
func (k *keeper) diskPath(number int) string {
	switch {
	case !k.ownsDisks():
	case number == logged.Root:
		return k.pathOf(diskFile)
	case number == logged.Volumes && k.spec.VM.VolumeBytes > 0:
		return disks.DiskPaths(k.dir)[number]
	}
	return ""
}

// growDisk never shrinks a disk, which an interrupted attempt may have left larger.
func (k *keeper) growDisk(r keeperRequest) (sizes logged.Sizes, err error) {
	path := k.diskPath(r.Disk)
	if path == "" || k.spec.HasLog() {
		return sizes, errRefused(r)
	}
	info, err := os.Stat(path)
	if err != nil {
		return sizes, err
	}
	sizes[r.Disk] = max(int64(r.Bytes), info.Size())
	return sizes, disks.GrowDisk(path, uint64(sizes[r.Disk]))
}

// copyPaths returns, by disk, the targets that r names.
func (k *keeper) copyPaths(r keeperRequest) (paths [2]string, err error) {
	for number, c := range r.Copies {
		if c.Name == "" {
			continue
		}
		if !disks.IsCopyName(c.Name) || k.diskPath(number) == "" {
			return paths, errRefused(r)
		}
		paths[number] = filepath.Join(disks.VolumeDir(k.dir), c.Name)
	}
	return paths, nil
}

func (k *keeper) createCopies(r keeperRequest) (sizes logged.Sizes, files []*os.File, err error) {
	paths, err := k.copyPaths(r)
	if err != nil {
		return sizes, nil, err
	}
	var whole []string
	for number, path := range paths {
		if path == "" || err != nil {
			continue
		}
		if r.Copies[number].Whole {
			whole = append(whole, k.diskPath(number))
		}
		var info os.FileInfo
		var file *os.File
		if info, err = os.Stat(k.diskPath(number)); err == nil {
			file, err = os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600)
		}
		if err == nil {
			sizes[number], files = info.Size(), append(files, file)
		}
	}
	if err == nil {
		err = disks.CheckCopiesFit(whole, r.Bytes)
	}
	if err != nil {
		for _, f := range files {
			err = errors.Join(err, f.Close(), os.Remove(f.Name()))
		}
		return sizes, nil, err
	}
	return sizes, files, nil
}

func (k *keeper) removeCopies(r keeperRequest) error {
	paths, err := k.copyPaths(r)
	if err != nil {
		return err
	}
	for _, path := range paths {
		if path != "" {
			err = errors.Join(err, os.Remove(path))
		}
	}
	return err
}

// adoptRunDir moves the files of a VM that has arrived. The lock goes first, so that no Manager starts a
// second VM there.
func (k *keeper) adoptRunDir(r keeperRequest) error {
	k.mu.Lock() // against saveStatus and watchFolder
	defer k.mu.Unlock()
	if !k.arrives {
		return errRefused(r)
	}
	run, err := unix.Open(k.dir, unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return &os.PathError{Op: "open", Path: k.dir, Err: err}
	}
	defer unix.Close(run)
	if !isShimGone(k.dir) {
		return fmt.Errorf("another shim runs %s", k.dir)
	}
	for _, name := range append([]string{lockFile, stateFile, shimwire.Socket, shimOutput}, shimLogs...) {
		if failure := os.Rename(k.pathOf(name), filepath.Join(k.dir, name)); !errors.Is(failure, fs.ErrNotExist) {
			err = errors.Join(err, failure)
		}
	}
	err = errors.Join(err, os.Remove(k.pathOf(specFile)), unix.Dup3(run, k.pinnedFD, unix.O_CLOEXEC))
	k.arrives = false
	spec := k.spec
	spec.Rule = new(copyrules.Rule) // the Manager only asks whether the VM has a log
	return errors.Join(err, durable.SaveJSON(filepath.Join(k.dir, specFile), spec))
}
