package vmspec

import (
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
)

// Phase is the stage of a VM's life on this host.
type Phase string

// Phases of a VM.
const (
	Launching Phase = "launching" // being prepared or booting; not ready yet
	Running   Phase = "running"   // up; see Ready for whether it serves
	Unhealthy Phase = "unhealthy" // up but failing; see Reason
	Stopping  Phase = "stopping"
	Stopped   Phase = "stopped" // Run is false; the disk is kept
	Failed    Phase = "failed"  // see Reason; retried with back-off, unless the entrypoint's restart rule gave up
)

// Status is the observed state of a VM.
type Status struct {
	ID          string `json:"id"`
	Incarnation string `json:"incarnation"`
	// Restart is the VM.Restart this run was started for.
	Restart uint64 `json:"restart"`
	Phase   Phase  `json:"phase"`
	Ready   bool   `json:"ready"`
	// Reason is a text for users: "entrypoint exited with code 2: …".
	Reason string `json:"reason,omitempty"`
	// Why is the code of Reason. The Manager derives it if a status, such as a stored one, has none.
	Why codes.Why `json:"why,omitzero"`
	// Accel is "kvm", "tcg" or "fake"; empty before the first launch.
	Accel string `json:"accel,omitempty"`
	// Template is the kind of template that this run started from; empty: it booted.
	Template Template `json:"template,omitempty"`
	// PID is QEMU's and ShimPID the shim's process; 0 when not running.
	PID     int `json:"pid,omitempty"`
	ShimPID int `json:"shim_pid,omitempty"`
	// Restarts counts the entrypoint's restarts since boot, Launches the starts
	// of this VM by this Manager.
	Restarts int `json:"restarts,omitempty"`
	Launches int `json:"launches,omitempty"`

	StartedAt time.Time `json:"started_at,omitzero"`
	// AgentAt is when the guest's agent first answered in this run.
	AgentAt time.Time `json:"agent_at,omitzero"`
	ReadyAt time.Time `json:"ready_at,omitzero"`

	// KilledAfter is set if this run's programs did not stop in time: it is the time that they had.
	KilledAfter time.Duration `json:"killed_after,omitempty"`

	// If Leased is true, the VM runs only until HeldUntil, a time since the host's boot (package
	// boottime). HeldUntil is 0 without a lease.
	Leased    bool          `json:"fenced,omitempty"`
	HeldUntil time.Duration `json:"held_until,omitempty"`

	SSHHostKey string `json:"ssh_host_key,omitempty"`
	MeshKey    string `json:"mesh_key,omitempty"`
	// MeshKeyProof is guestwire.Status.MeshKeyProof.
	MeshKeyProof string `json:"mesh_key_proof,omitempty"`
	// UnsyncedSeconds is guestwire.Status.UnsyncedSeconds.
	UnsyncedSeconds int `json:"unsynced_s,omitempty"`
	// MeshFollows is true if the guest follows its peers when they move.
	MeshFollows bool `json:"mesh_follows,omitempty"`
	// MeshTakesLarge is true for every guest on the mesh. Only formd of version bac285a6 reads it.
	MeshTakesLarge bool `json:"mesh_takes_large,omitempty"`
	// MeshProblem explains why the guest is not on the mesh, or rejects data from its host.
	MeshProblem string `json:"mesh_problem,omitempty"`

	// BridgeAddress is the guest's address on the operator's bridge, such as 192.168.1.20/24.
	// BridgeProblem explains why it has none. Both are empty without a bridge and during the boot.
	BridgeAddress string `json:"bridge_address,omitempty"`
	BridgeProblem string `json:"bridge_problem,omitempty"`

	// Limit names the last limit that the guest's network has reached. LimitReports counts up when it is set.
	Limit        string `json:"limit,omitempty"`
	LimitReports int    `json:"limit_reports,omitempty"`
	// Refused and RefusalReports are the same for the destinations that VM.Fence has refused.
	Refused        string `json:"refused,omitempty"`
	RefusalReports int    `json:"refusal_reports,omitempty"`

	// Asleep means that the guest's memory is saved; Phase and Ready are as before. AwaitsRoom means that the host lacks
	// the memory to wake or boot it.
	Asleep     bool `json:"asleep,omitempty"`
	AwaitsRoom bool `json:"awaits_room,omitempty"`
	// These are like Limit and LimitReports, for what has ended a sleep, and for what has gone wrong with one.
	WokenBy       string `json:"woken_by,omitempty"`
	Wakes         int    `json:"wakes,omitempty"`
	SleepProblem  string `json:"sleep_problem,omitempty"`
	SleepProblems int    `json:"sleep_problems,omitempty"`

	// Size is from the last start, and stays while the VM is stopped. Zero: none, or unknown.
	Size Size `json:"size,omitzero"`
	// HasData is true once a guest has run long enough to leave data on the disk.
	HasData bool `json:"has_data,omitempty"`
	// Written is what programs have left on the disk. A disk with HasData counts as having data unless its guest
	// has said otherwise. HasWrittenAll means that this run's programs have ended, so that Written is exact.
	Written       codes.Written `json:"written,omitempty"`
	HasWrittenAll bool          `json:"has_written_all,omitempty"`
	// IsWrittenAssumed is true if Written is not a guest's word.
	IsWrittenAssumed bool `json:"-"`
	// Pack is the VM.Pack that its disk was last started with.
	Pack string `json:"pack,omitempty"`
	// Settings is the VM.Settings that it was last started with.
	Settings uint64 `json:"settings,omitempty"`
	// Disk and Volumes are the disk usage that the guest reports. Zero: unknown.
	Disk    guestwire.DiskUse `json:"disk,omitzero"`
	Volumes guestwire.DiskUse `json:"volumes,omitzero"`
	// HasVolumes is like HasData, for the volumes on this host.
	HasVolumes bool `json:"has_volumes,omitempty"`
	// KeptVolumeBytes is the size of those volumes, also if the VM's pack does not use them.
	KeptVolumeBytes uint64 `json:"kept_volume_bytes,omitempty"`
	// Restored is the last VM.Restore whose data was put into those volumes.
	Restored string `json:"restored,omitempty"`

	// Next is the state of the VM that runs beside this one, or nil; see VM.Next. Serves is true for
	// that VM once it gets the connections.
	Next   *Status `json:"-"`
	Serves bool    `json:"-"`
	// StartedBeside is true if this run began as a VM.Next.
	StartedBeside bool `json:"started_beside,omitempty"`
	// OwnerKey and Hostname are from the VM's last definition, also while it shuts down to be deleted.
	OwnerKey string `json:"-"`
	Hostname string `json:"-"`
}

func (s *Status) SetReason(code codes.Code, text string) {
	s.Why, s.Reason = codes.Why{Code: code}, text
}

// Size is the resources that a VM uses on its host.
type Size struct {
	VCPU        int    `json:"vcpu"`
	MemoryBytes uint64 `json:"memory_bytes"`
	DiskBytes   uint64 `json:"disk_bytes"`
	VolumeBytes uint64 `json:"volume_bytes,omitempty"`
	// BorrowedBytes is as in VM.
	BorrowedBytes uint64 `json:"borrowed_bytes,omitempty"`
}
