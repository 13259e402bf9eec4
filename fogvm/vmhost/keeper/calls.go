package keeper

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/guestwire/logfile"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
)

// shimLogs are the files of the run directory to which a shim may append.
var shimLogs = []string{rundir.ShimLog, rundir.ConsoleLog, rundir.AppLog}

func errRefused(r keeperwire.Request) error {
	return fmt.Errorf("the VM's keeper refuses the request %q: %w", r.Op, fs.ErrPermission)
}

func (k *keeper) answer(r keeperwire.Request) (reply keeperwire.Reply, files []*os.File, err error) {
	giveFile := func(f *os.File, failure error) {
		if err = failure; err == nil {
			files = append(files, f)
		}
	}
	switch r.Op {
	case keeperwire.AskSaveStatus:
		k.noteReady(r.Status.Ready)
		err = k.saveStatus(r.Status)
	case keeperwire.AskNoteUsage:
		reply.Usage = k.noteShimUsage(r.Usage)
	case keeperwire.AskOpenLog:
		err = errRefused(r)
		if slices.Contains(shimLogs, r.Name) {
			giveFile(logfile.LogAt(k.pathOf(r.Name))(r.Rotate))
		}
	case keeperwire.AskOpenHostFile:
		giveFile(guestnet.OpenHostFile(r.Name))
	case keeperwire.AskUseLogFiles:
		err = errRefused(r)
		if k.spec.HasLog() && k.ownsDisks() && k.isInRunDir() {
			reply.Log, files, err = k.logFiles(r.Log)
		}
	case keeperwire.AskOpenDisk:
		err = errRefused(r)
		if k.spec.AwaitsLog() && !k.isInRunDir() {
			giveFile(os.OpenFile(k.pathOf(rundir.DiskFile), os.O_RDWR, 0))
		}
	case keeperwire.AskGrowDisk:
		reply.Sizes, err = k.growDisk(r)
	case keeperwire.AskCreateCopies:
		reply.Sizes, files, err = k.createCopies(r)
	case keeperwire.AskRemoveCopies:
		err = k.removeCopies(r)
	case keeperwire.AskTakeRoom:
		reply.HasRoom, err = k.takeRoom(r.Bytes)
	case keeperwire.AskCreateImage:
		giveFile(sleep.CreateFile(k.ownDir(), k.spec.VM.MemoryBytes))
	case keeperwire.AskAdoptRunDir:
		err = k.adoptRunDir(r)
	case keeperwire.AskLaunchVM:
		return k.launchVM(r)
	case keeperwire.AskAwaitVM:
		err = k.awaitVM(r)
	case keeperwire.AskSignalVM:
		err = k.signalVM(r.Kill)
	case keeperwire.AskAllowAddress:
		err = k.allowAddress(r.Address)
	case keeperwire.AskReportHungBoot:
		reply.Accel = k.fallBackToEmulation()
	case keeperwire.AskReportGoodBoot:
		k.recordBoot()
	default:
		err = errRefused(r)
	}
	return reply, files, err
}

func (k *keeper) saveStatus(st vmspec.Status) error {
	st.ID, st.Incarnation, st.Next = k.spec.VM.ID, k.spec.VM.Incarnation, nil
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.isClosed {
		return os.ErrClosed
	}
	k.last = st
	st.ShimPID, st.PID = k.shimPID, k.qemuPID()
	return durable.WriteJSON(k.pathOf(rundir.StateFile), rundir.SavedState{Status: st, KeeperPID: os.Getpid()})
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
		return k.pathOf(rundir.DiskFile)
	case number == logged.Volumes && k.spec.VM.VolumeBytes > 0:
		return disks.DiskPaths(k.dir)[number]
	}
	return ""
}

// growDisk never shrinks a disk, which an interrupted attempt may have left larger.
func (k *keeper) growDisk(r keeperwire.Request) (sizes logged.Sizes, err error) {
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
func (k *keeper) copyPaths(r keeperwire.Request) (paths [2]string, err error) {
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

func (k *keeper) createCopies(r keeperwire.Request) (sizes logged.Sizes, files []*os.File, err error) {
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

func (k *keeper) removeCopies(r keeperwire.Request) error {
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

// AdoptRunDir moves the files of a VM that has arrived. The lock goes first, so that no Manager starts a
// second VM there.
func (k *keeper) adoptRunDir(r keeperwire.Request) error {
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
	if !rundir.IsShimGone(k.dir) {
		return fmt.Errorf("another shim runs %s", k.dir)
	}
	for _, name := range append([]string{rundir.LockFile, rundir.StateFile, shimwire.Socket, rundir.ShimOutput}, shimLogs...) {
		if failure := os.Rename(k.pathOf(name), filepath.Join(k.dir, name)); !errors.Is(failure, fs.ErrNotExist) {
			err = errors.Join(err, failure)
		}
	}
	err = errors.Join(err, os.Remove(k.pathOf(rundir.SpecFile)), unix.Dup3(run, k.pinnedFD, unix.O_CLOEXEC))
	k.arrives = false
	spec := k.spec
	spec.Rule = new(copyrules.Rule) // the Manager only asks whether the VM has a log
	return errors.Join(err, durable.SaveJSON(filepath.Join(k.dir, rundir.SpecFile), spec))
}
