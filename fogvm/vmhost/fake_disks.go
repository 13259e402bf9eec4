package vmhost

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strconv"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/movewire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/durable"
)

// FakeDiskCommand is the one program that a fake VM really runs. DISK is "root" or "volumes".
//
//	fake-disk write DISK OFFSET TEXT     Fake.WriteDisk
//	fake-disk read DISK OFFSET LENGTH    Fake.ReadDisk
const FakeDiskCommand = "fake-disk"

// WriteDisk writes to the disk "root" or "volumes" of a running VM, as its guest would, and flushes.
// So it waits for a standby if the VM is copied.
func (f *Fake) WriteDisk(id, disk string, offset int64, data []byte) error {
	v, err := f.findRunning(id)
	if err != nil {
		return err
	}
	return v.useDisk(disk, offset, data, true)
}

// ReadDisk is the counterpart of WriteDisk.
func (f *Fake) ReadDisk(id, disk string, offset int64, length int) ([]byte, error) {
	v, err := f.findRunning(id)
	if err != nil {
		return nil, err
	}
	data := make([]byte, length)
	return data, v.useDisk(disk, offset, data, false)
}

func (f *Fake) findRunning(id string) (*fakeVM, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for dir, v := range f.vms {
		if filepath.Base(dir) == id {
			return v, nil
		}
	}
	return nil, fmt.Errorf("%s: %w", id, ErrNotRunning)
}

// openLog gives the VM a real log, as a shim would.
func (v *fakeVM) openLog(rule *copyrules.Rule) error {
	if rule == nil {
		return nil
	}
	d, err := logged.Open(logged.SourceOf(v.dir), *rule)
	if err == nil {
		v.useDisks(d)
	}
	return err
}

func (v *fakeVM) useDisks(d *logged.Disks) {
	v.disks, v.moves = d, movewire.NewServer(v, d)
	go v.disks.WatchStalls(v.running, func(stalled bool) { v.updateStatus(func(*vmspec.Status) { v.stalled = stalled }) })
}

func (v *fakeVM) growDisk(number int, size uint64) error {
	if v.disks == nil {
		return fakeDisk(disks.DiskPaths(v.dir)[number], size)
	}
	return v.disks.Grow(number, int64(size))
}

// useDisk reads or writes for the VM's app.
func (v *fakeVM) useDisk(name string, offset int64, data []byte, write bool) error {
	err := v.accessDisk(name, offset, data, write)
	if err == nil && write && v.gate != nil {
		err = v.gate.noteWrite(name)
	}
	if err == nil && write && name == "root" {
		err = v.reportWritten(false)
	}
	return err
}

func (v *fakeVM) ownDir() string {
	if v.isNext.Load() {
		return NextID(v.dir)
	}
	return v.dir
}

func (v *fakeVM) currentWritten() codes.Written {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.status.Written
}

// reportWritten tells the host what the root disk has, as a guest and its shim would. Any content counts as data.
func (v *fakeVM) reportWritten(isLast bool) error {
	v.reporting.Lock()
	defer v.reporting.Unlock()
	dir, level := v.ownDir(), codes.WrittenNothing
	if disks.IsWritten(filepath.Join(dir, rundir.DiskFile)) && !v.vm.Guest.IsEphemeral() && !v.vm.Guest.IsLocked() {
		level = codes.WrittenData
	}
	var err error
	v.updateStatus(func(s *vmspec.Status) {
		s.Written, s.HasWrittenAll, v.held.Written = level, isLast, level
		err = durable.WriteJSON(filepath.Join(dir, rundir.StateFile), vmspec.Status{Written: level, HasWrittenAll: isLast, Why: s.Why, Reason: s.Reason})
	})
	if errors.Is(err, fs.ErrNotExist) { // a live move has taken its folder
		return nil
	}
	return err
}

func (v *fakeVM) accessDisk(name string, offset int64, data []byte, write bool) error {
	number, known := map[string]int{"root": logged.Root, "volumes": logged.Volumes}[name]
	if !known {
		return fmt.Errorf("no disk %q: want root or volumes", name)
	}
	if _, err := v.runningMemory(); err != nil {
		return err
	}
	file, err := os.OpenFile(disks.DiskPaths(v.ownDir())[number], os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	info, err := file.Stat()
	switch {
	case err != nil:
	case offset < 0 || offset > info.Size()-int64(len(data)):
		err = fmt.Errorf("%d bytes at %d are outside the disk", len(data), offset)
	case v.disks != nil && write:
		if err = v.disks.Disk(number).WriteAt(data, offset); err == nil {
			err = v.disks.Disk(number).Flush()
		}
	case v.disks != nil:
		err = v.disks.Disk(number).ReadAt(data, offset)
	case write:
		_, err = file.WriteAt(data, offset)
	default:
		_, err = file.ReadAt(data, offset)
	}
	return err
}

func sendFakeOutput(c net.Conn, output []byte, err error) {
	kind, exit := guestwire.FrameStdout, uint32(0)
	if err != nil {
		kind, exit, output = guestwire.FrameStderr, 1, []byte(err.Error()+"\n")
	}
	if len(output) == 0 || guestwire.WriteFrame(c, kind, output) == nil {
		_ = guestwire.WriteFrame(c, guestwire.FrameExit, binary.BigEndian.AppendUint32(nil, exit)) // the client may be gone
	}
}

func (v *fakeVM) runDiskCommand(args []string) ([]byte, error) {
	if len(args) != 4 || args[0] != "read" && args[0] != "write" {
		return nil, errors.New("want write DISK OFFSET TEXT, or read DISK OFFSET LENGTH")
	}
	offset, err := strconv.ParseInt(args[2], 10, 64)
	if err != nil {
		return nil, err
	}
	if args[0] == "write" {
		return nil, v.useDisk(args[1], offset, []byte(args[3]), true)
	}
	length, err := strconv.ParseUint(args[3], 10, 15)
	if err != nil {
		return nil, err
	}
	data := make([]byte, length)
	return data, v.useDisk(args[1], offset, data, false)
}
