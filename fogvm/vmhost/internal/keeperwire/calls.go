// Package keeperwire has how a shim is started, and the calls that it makes to its keeper.
//
// These calls are all that a shim can do beyond its own process. A guest may have taken the shim over,
// so no call takes a free path, a process ID or a free argument for QEMU. Keeper and shim are always the
// same program, so the calls need not stay compatible.
package keeperwire

import (
	"net/netip"
	"os"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire/logfile"
	"github.com/formthefog/formation/fogvm/vmhost/internal/filecall"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/meter"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

type Op string

const (
	AskSaveStatus     Op = "save-status"    // Status
	AskOpenLog        Op = "open-log"       // Name, Rotate; gives the file
	AskOpenHostFile   Op = "open-host-file" // Name, see guestnet.OpenHostFile; gives the file
	AskUseLogFiles    Op = "use-log-files"  // Log; gives Log
	AskOpenDisk       Op = "open-disk"      // gives the file, to a VM that awaits its log
	AskGrowDisk       Op = "grow-disk"      // Disk, Bytes; gives Sizes[Disk]
	AskCreateCopies   Op = "create-copies"  // Copies, and the room in Bytes; gives Sizes and the files
	AskRemoveCopies   Op = "remove-copies"  // Copies
	AskNoteUsage      Op = "note-usage"     // Usage; gives Usage
	AskTakeRoom       Op = "take-room"      // Bytes; gives HasRoom
	AskCreateImage    Op = "create-image"   // gives the file
	AskAdoptRunDir    Op = "adopt-run-dir"
	AskLaunchVM       Op = "launch-vm"     // FromTemplate or Wakes; gives PID, BridgeProblem and the sockets
	AskAwaitVM        Op = "await-vm"      // fails if QEMU has failed
	AskSignalVM       Op = "signal-vm"     // Kill
	AskAllowAddress   Op = "allow-address" // Address
	AskReportHungBoot Op = "report-hung"   // gives the next Accel
	AskReportGoodBoot Op = "report-agent-up"
)

type Request struct {
	Op           Op                   `json:"op"`
	Status       vmspec.Status        `json:"status,omitzero"`
	Name         string               `json:"name,omitempty"`
	Rotate       bool                 `json:"rotate,omitempty"`
	Log          logged.SourceRequest `json:"log,omitzero"`
	Disk         int                  `json:"disk,omitempty"` // logged.Root or logged.Volumes
	Bytes        uint64               `json:"bytes,omitempty"`
	Copies       [2]CopyFile          `json:"copies,omitzero"` // by disk
	FromTemplate bool                 `json:"from_template,omitempty"`
	Wakes        *vmspec.Machine      `json:"wakes,omitempty"`
	Kill         bool                 `json:"kill,omitempty"` // otherwise SIGINT
	Usage        ShimUsage            `json:"usage,omitzero"`
	Address      netip.Addr           `json:"address,omitzero"`
}

// CopyFile is the target of QEMU's copy of a disk.
type CopyFile struct {
	Name  string `json:"name"` // "": the disk is not copied
	Whole bool   `json:"whole"`
}

type Reply struct {
	Log           logged.SourceReply `json:"log,omitzero"`
	Sizes         logged.Sizes       `json:"sizes,omitzero"`
	PID           int                `json:"pid,omitempty"`
	BridgeProblem string             `json:"bridge_problem,omitempty"`
	Usage         meter.Reading      `json:"usage,omitzero"`
	Accel         string             `json:"accel,omitempty"`
	HasRoom       bool               `json:"has_room,omitempty"`
}

// Client is keeper.answer, as the shim reaches it.
type Client filecall.Handler[Request, Reply]

// Tell makes a call that gives nothing.
func (call Client) Tell(r Request) error {
	_, _, err := call(r)
	return err
}

func (call Client) Open(r Request) (*os.File, error) {
	_, files, err := call(r)
	if err != nil {
		return nil, err
	}
	return files[0], nil
}

func (call Client) LogNamed(name string) logfile.LogOpener {
	return func(rotate bool) (*os.File, error) {
		return call.Open(Request{Op: AskOpenLog, Name: name, Rotate: rotate})
	}
}

func (call Client) OpenHostFile(path string) (*os.File, error) {
	return call.Open(Request{Op: AskOpenHostFile, Name: path})
}

func (call Client) UseLogFiles(r logged.SourceRequest) (logged.SourceReply, []*os.File, error) {
	reply, files, err := call(Request{Op: AskUseLogFiles, Log: r})
	return reply.Log, files, err
}

// ShimUsage is what only the shim can measure.
type ShimUsage struct {
	Traffic meter.Counters `json:"traffic"` // of the guest's disks and its first network card, in all boots
	IsAway  bool           `json:"away"`    // the VM is paused for a live move, so its other node may count the time
}

// A VM is measured at each request of the Manager, and at these intervals even while formd is down.
const (
	MeasureInterval   = 10 * time.Second
	SaveUsageInterval = time.Minute
)
