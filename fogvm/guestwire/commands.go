package guestwire

import (
	_ "embed"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"
)

//go:embed freeze.sh
var freezeScript string

//go:embed changes.sh
var changesScript string

// ExitChangesBusy is the exit code of ReadChangesCommand if the copy outlasts the freeze of the programs.
const ExitChangesBusy = 75

// ReadChangesCommand returns the command that prints the VM's changes to its root file system, as a tar
// stream with overlayfs whiteouts. If still is set, the VM's programs are frozen during the copy,
// for at most a minute. A database is then copied as a power cut would leave it.
func ReadChangesCommand(still bool) []string {
	argv := []string{"/bin/sh", "-c", freezeScript + changesScript, "reading"}
	if still {
		argv = append(argv, "60")
	}
	return argv
}

// OwnLayersFile, in DiskHome, lists the layers that commits have made from that disk, by the hashes in their serials.
const OwnLayersFile = "own-layers"

// NoteOwnLayerCommand returns the command that adds a layer to OwnLayersFile. name is as for LayerSerialOf. The command
// fails unless ReadChangesCommand has run since the VM booted, because a later VM may have another disk.
func NoteOwnLayerCommand(name string) []string {
	const script = `[ -e /run/formation/changes-read ] || { echo "it has restarted since its changes were read" >&2; exit 1; }
echo "$1" >>"$2" && sync "$2" "${2%/*}"`
	return []string{"/bin/sh", "-c", script, "noting", hashLayerName(name), DiskHome + "/" + OwnLayersFile}
}

// MaintenanceEnv in ExecRequest.Env marks a command of this package, such as ReadChangesCommand. It runs as
// root and without the program's variables. In a container image it uses the base's tools.
const MaintenanceEnv = "FORMATION_MAINTENANCE=1"

// WithdrawEnv in ExecRequest.Env makes the guest report that it is not ready while the command runs,
// so that clients use other replicas.
const WithdrawEnv = "FORMATION_WITHDRAW=1"

// SyncVolumesCommand returns the command that prepares a copy. The agent recognizes this command, and
// flushes and trims both disks.
func SyncVolumesCommand() []string { return []string{"/bin/sync", "-f", "/run/formation/volumes"} }

// SleepName and WakeName are commands that are built into the agent. The first flushes the disks before a sleep.
const SleepName, WakeName = "@sleep", "@wake"

// WakeCommand returns the command that sets the clock after a sleep. Unlike Control.Time, it confirms that.
func WakeCommand(now time.Time) []string {
	return []string{WakeName, now.UTC().Format(time.RFC3339Nano)}
}

// GrowDiskName is the name of GrowDiskCommand's command, which is built into the agent.
const GrowDiskName = "@fill-disk"

// GrowDiskCommand returns the command that enlarges the file system on the disk with the given serial. The
// command waits until the guest sees that the disk has size bytes.
func GrowDiskCommand(serial string, size uint64) []string {
	return []string{GrowDiskName, serial, strconv.FormatUint(size, 10)}
}

// DraftSuffix ends the name of a file that the agent is about to rename.
const DraftSuffix = ".form-new"

// IsWrittenByAgent reports whether the agent writes the named file at each boot. Such a file describes
// this VM, and is not a change by the user.
func IsWrittenByAgent(name string) bool {
	if slices.Contains([]string{
		"/etc/hostname", "/etc/hosts", "/etc/machine-id", "/etc/resolv.conf", "/etc/environment",
		"/etc/profile.d/00-formation.sh", "/etc/ssh/sshd_config.d/00-formation.conf",
	}, name) {
		return true
	}
	return path.Dir(name) == "/etc/sudoers.d" && strings.HasPrefix(path.Base(name), "formation-")
}

// ConflictsFile is where the agent writes the lines for ReadConflictsCommand.
const ConflictsFile = "/run/formation/conflicts"

// ReadConflictsCommand prints a line for each file of a writable mount that both the app and the
// owner had changed when the VM started. Run it with MaintenanceEnv.
func ReadConflictsCommand() []string {
	return []string{"sh", "-c", "[ ! -e " + ConflictsFile + " ] || cat " + ConflictsFile}
}
