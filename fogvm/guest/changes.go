package guest

import (
	_ "embed"
	"path"
	"slices"
	"strconv"
	"strings"
)

//go:embed still.sh
var stillScript string

//go:embed changes.sh
var changesScript string

//go:embed restore.sh
var restoreScript string

//go:embed accept.sh
var acceptScript string

// ChangesBusy is the exit code of ReadChanges when there is more than can be read while
// the machine's programs wait.
const ChangesBusy = 75

// ReadChanges is the command that prints, as a tar stream, what a machine has changed of
// its root file system, in the marks of an overlay. While it copies them, the programs of the
// machine wait, for a minute at most, so that a database is as a power cut would leave
// it; with still false they go on.
func ReadChanges(still bool) []string {
	argv := []string{"/bin/sh", "-c", stillScript + changesScript, "reading"}
	if still {
		argv = append(argv, "60")
	}
	return argv
}

// Withdraw in ExecRequest.Env has the guest report that it is not ready while the command
// runs, so that clients go to other replicas. Older agents ignore it.
const Withdraw = "FORMATION_WITHDRAW=1"

// SyncVolumes is the command that brings what programs have written to the volumes' disk.
// The agent does it by itself: no program is started.
func SyncVolumes() []string { return []string{"/bin/sync", "-f", "/run/formation/volumes"} }

// fillCommand is the name of FillDisk's command, which the agent carries out itself.
const fillCommand = "@fill-disk"

// FillDisk is the command that enlarges the file system on the disk with that serial, once
// the guest sees that the disk has size bytes.
func FillDisk(serial string, size uint64) []string {
	return []string{fillCommand, serial, strconv.FormatUint(size, 10)}
}

// WriteVolumes is the command that takes a tar stream with a folder for each volume, by
// run.Volume.Folder. It counts for nothing before AcceptVolumes.
func WriteVolumes() []string { return []string{"/bin/sh", "-c", restoreScript} }

// AcceptVolumes is the command that has the machine find in its volumes, from its next
// start on, what WriteVolumes has taken. Their former content is then beside them, in a
// folder that the next restoring replaces.
func AcceptVolumes() []string { return []string{"/bin/sh", "-c", acceptScript} }

// WritesItself says whether the agent makes a file anew at each start: it is about this
// machine, and no part of what its user has changed.
func WritesItself(name string) bool {
	if slices.Contains([]string{
		"/etc/hostname", "/etc/hosts", "/etc/machine-id", "/etc/resolv.conf", "/etc/environment",
		"/etc/profile.d/00-formation.sh", "/etc/ssh/sshd_config.d/00-formation.conf",
	}, name) {
		return true
	}
	return path.Dir(name) == "/etc/sudoers.d" && strings.HasPrefix(path.Base(name), "formation-")
}
