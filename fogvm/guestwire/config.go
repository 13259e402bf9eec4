package guestwire

import (
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store/run"
)

// Config describes a guest's users and what it runs. The host sends it once per boot, after the
// agent's hello. It is JSON of at most MaxConfigBytes on the control channel, never on the network.
type Config struct {
	// Hostname is a DNS label; it becomes the kernel hostname and /etc/hostname.
	Hostname string `json:"hostname"`
	// Instance is the instance ID and Name the pack's NAME; both are exported to
	// the entrypoint as FORMATION_INSTANCE and FORMATION_NAME.
	Instance string `json:"instance,omitempty"`
	Name     string `json:"name,omitempty"`
	// Slot is the replica number, exported as FORMATION_SLOT.
	Slot int `json:"slot,omitempty"`

	Users []User `json:"users,omitempty"`
	// SSHKeys are the owner's public keys in authorized_keys form. They are authorised for every
	// user, and stored only on a tmpfs.
	SSHKeys []string `json:"ssh_keys,omitempty"`
	Env     []EnvVar `json:"env,omitempty"`

	// SSHHostKeySeed is the slot's host key. Without it, the guest has a key for the life of its disk.
	SSHHostKeySeed HostKeySeed `json:"ssh_host_key_seed,omitempty"`

	// Workdir is absolute; empty means "/". It is created when missing.
	Workdir string `json:"workdir,omitempty"`
	// Entrypoint is an argv. If it is empty, the guest is ready once it is configured.
	Entrypoint []string `json:"entrypoint,omitempty"`
	Expose     []Port   `json:"expose,omitempty"`
	Health     *Health  `json:"health,omitempty"`
	// ImagePorts are the TCP ports that an image names, if Expose and Health are empty. The program need not open any.
	ImagePorts []int `json:"image_ports,omitempty"`
	// SyncsOften is true if the disks have copies, or the host may kill the VM for its borrowed memory. The agent then
	// syncs them every second.
	SyncsOften bool `json:"syncs_often,omitempty"`
	// RefusesConflicts keeps the app from starting if its data would hide a file that a new pack has changed.
	RefusesConflicts bool `json:"guards_data,omitempty"`
	// Restart is RestartAlways (also when empty), RestartOnFailure or RestartNever.
	Restart string `json:"restart,omitempty"`
	// Init selects process 1: InitAgent (also when empty) or InitSystemd. If the root file system
	// has no systemd, the agent is process 1. Any other value is refused.
	Init string `json:"init,omitempty"`
	// Mesh is the guest's identity on the mesh, or nil if the guest does not join it.
	Mesh *MeshConfig `json:"mesh,omitempty"`
	// Task is set if "form run" started this guest to run one command.
	Task *Task `json:"task,omitempty"`
	// Hold, if set, keeps the guest from becoming ready. The node then sets no Entrypoint.
	Hold *Hold `json:"hold,omitempty"`
	// Services, if set, run instead of an entrypoint. Member is set for the agent of one of them.
	Services []Service `json:"services,omitempty"`
	Member   *Member   `json:"member,omitempty"`

	run.Settings // shared with the Formfile and the pack
}

// IsLocked reports whether the release shuts its owner out too.
func (c *Config) IsLocked() bool { return c.Confidential == run.ConfidentialLocked }

// Hold tells why a guest must not run its app yet.
type Hold struct {
	Code   codes.Code `json:"code"`
	Reason string     `json:"reason"`
}

// Values of Config.Restart and Config.Init.
const (
	RestartAlways    = "always"
	RestartOnFailure = "on-failure"
	RestartNever     = "never"

	InitAgent   = "agent"
	InitSystemd = "systemd"
)

// User is one login of the guest. A user that the root file system already has keeps its IDs.
type User struct {
	Name string `json:"name"`
	// UID is the ID of a new user, and of its group if that is new too. Files of the pack may
	// already belong to this ID. 0 means the first free ID from 1000 on.
	UID int `json:"uid,omitempty"`
	// PasswordHash is a crypt(3) string; empty means no password can log in.
	PasswordHash string `json:"password_hash,omitempty"`
	// SSHKeys are authorised for this user, beside Config.SSHKeys.
	SSHKeys []string `json:"ssh_keys,omitempty"`
	Groups  []string `json:"groups,omitempty"`
	// Shell is absolute; empty means /bin/bash where it exists, else /bin/sh.
	Shell string `json:"shell,omitempty"`
	// Sudo adds the user to the group sudo. If sudo is installed, it asks for no password.
	Sudo       bool `json:"sudo,omitempty"`
	LockPasswd bool `json:"lock_passwd,omitempty"`
	// SSHPasswordAuth allows this user to log in over SSH by password.
	SSHPasswordAuth bool `json:"ssh_pwauth,omitempty"`
	// DisableRoot forbids root to log in by SSH key, if all users set it. Without users, root may.
	DisableRoot bool `json:"disable_root,omitempty"`
	// PasswordExpire asks for a new password at the first login. It is ignored without
	// SSHPasswordAuth, because it would lock key users out of every non-interactive session.
	PasswordExpire bool `json:"chpasswd_expire,omitempty"`
}

// EnvVar is one variable. Scope is "" or "system" (entrypoint, login shells,
// exec), "user:NAME" (that user's sessions) or "service:NAME" (the entrypoint
// when NAME is Config.Name or "entrypoint"; otherwise /etc/default/NAME).
type EnvVar struct {
	Scope string `json:"scope,omitempty"`
	Key   string `json:"key"`
	Value string `json:"value"`
}

// Port is an EXPOSEd port. Proto is "tcp" (also when empty) or "udp".
type Port struct {
	Port   int    `json:"port"`
	Proto  string `json:"proto,omitempty"`
	Public bool   `json:"public,omitempty"`
}

// Kinds of health check.
const (
	HealthCommand = "cmd"
	HealthTCP     = "tcp"
	HealthHTTP    = "http"
)

// A stored spec may have VolumesVariable set to VolumesAwaited in place of an entry in appspec.Spec.Restores, until its volumes
// are filled. Meanwhile the VM runs no program of the pack, so that none initializes empty folders.
const (
	VolumesVariable = "FORMATION_VOLUMES"
	VolumesAwaited  = "awaited"
	// ReasonRestoringVolumes begins the VM's reason meanwhile. codes.FromText matches on it.
	ReasonRestoringVolumes = "its volumes are being restored"
	// VolumesCommand names the variable with the command that fills the volumes. After an
	// interruption, running that command again resumes the work.
	VolumesCommand = "FORMATION_VOLUMES_COMMAND"
	// VolumesSource names the variable with the source VM, if that belongs to a deleted instance.
	VolumesSource = "FORMATION_VOLUMES_SOURCE"
)

// Health is a HEALTHCHECK. By default the interval is 10 s, the timeout 5 s, and Retries 3.
type Health struct {
	Kind string `json:"kind"`
	// Command is an argv, for HealthCommand: healthy when it exits 0.
	Command []string `json:"command,omitempty"`
	// Target is "port" or "host:port" for HealthTCP. For HealthHTTP it is "port", "port/path",
	// "/path" (port 80) or an http URL, and a 2xx or 3xx response is healthy.
	Target string `json:"target,omitempty"`
	// Host is the Host header for HealthHTTP; empty means the target's address.
	Host            string `json:"host,omitempty"`
	IntervalSeconds int    `json:"interval_s,omitempty"`
	TimeoutSeconds  int    `json:"timeout_s,omitempty"`
	// Retries is the number of failures in a row that make a ready guest unhealthy.
	Retries int `json:"retries,omitempty"`
}

// Phase is the state of a guest, as its agent reports it.
type Phase string

// Phases of a guest, in the order a healthy one passes them.
const (
	PhaseStarting  Phase = "starting"  // configured, entrypoint not ready yet
	PhaseReady     Phase = "ready"     // ready, or a finished job that succeeded
	PhaseUnhealthy Phase = "unhealthy" // failing, but the agent keeps trying
	PhaseFailed    Phase = "failed"    // failed, and the restart rule forbids a retry
	PhaseStopping  Phase = "stopping"
)

// Status is the agent's report, sent on every change and at least every StatusInterval.
type Status struct {
	Phase Phase `json:"phase"`
	// Reason is for a user to read; empty when all is well. At most MaxReason bytes.
	Reason string `json:"reason,omitempty"`
	// Why is the code of Reason.
	Why codes.Why `json:"why,omitzero"`
	// Restarts counts the entrypoint's restarts since this boot.
	Restarts int `json:"restarts,omitempty"`
	// Overdue is true once the agent has killed a program that did not stop in time.
	Overdue bool `json:"overdue,omitempty"`
	// Only the agent of a Service reports these: its mounts are complete, and its program has been started.
	Prepared bool `json:"prepared,omitempty"`
	Started  bool `json:"started,omitempty"`
	// SSHHostKey is the guest's host key, "ssh-ed25519 AAAA…"; empty without an SSH server.
	SSHHostKey string `json:"ssh_host_key,omitempty"`
	// Disk and Volumes are the usage of the two writable disks; zero means unknown.
	Disk    DiskUse `json:"disk,omitzero"`
	Volumes DiskUse `json:"volumes,omitzero"`
	// Written is what the programs have left on the disk so far. HasWrittenAll means that they have ended.
	Written       codes.Written `json:"written,omitempty"`
	HasWrittenAll bool          `json:"has_written_all,omitempty"`
	// UnsyncedSeconds is one of UnsyncedSteps: every older write has reached the disks. 0: the agent does not sync them.
	UnsyncedSeconds int `json:"unsynced_s,omitempty"`
	// MeshKey is the guest's WireGuard public key; empty until it has joined the mesh.
	MeshKey string `json:"mesh_key,omitempty"`
	// MeshKeyProof is crdt.Claim.MeshKeyProof. Only a confidential guest has one.
	MeshKeyProof string `json:"mesh_key_proof,omitempty"`
	// MeshFollows is true for every agent: its guest follows its peers when they move. Nodes and guests of version
	// bac285a6 read it from the claim.
	MeshFollows bool `json:"mesh_follows,omitempty"`
	// MeshProblem is why the guest is not on the mesh, or which of its host's data it rejects. It
	// is bounded like Reason.
	MeshProblem string `json:"mesh_problem,omitempty"`
}

// UnsyncedSteps are the values of Status.UnsyncedSeconds. The last one is what Linux does by itself.
var UnsyncedSteps = []int{2, 10, 60}

// ExecRequest asks for one command in the guest.
type ExecRequest struct {
	// Argv must not be empty; Argv[0] is looked up in the guest's PATH.
	Argv []string `json:"argv"`
	// Env entries are "K=V", added to the system scope and the user's.
	Env []string `json:"env,omitempty"`
	// Workdir defaults to the user's home; in a container image, to Config.Workdir.
	Workdir string `json:"workdir,omitempty"`
	// User defaults to root; in a container image, to the program's user.
	User string `json:"user,omitempty"`
	// TTY allocates a pseudo-terminal of Size; stderr is then merged into stdout.
	TTY  bool       `json:"tty,omitempty"`
	Size WindowSize `json:"size,omitzero"`
	// Task is the ID of the guest's Task. The command then runs as the entrypoint would, and
	// User and Workdir are ignored.
	Task string `json:"task,omitempty"`
	// Service chooses among Config.Services. By default, a command of MaintenanceEnv runs outside
	// them, and any other in the service that the instance is named after.
	Service string `json:"service,omitempty"`
	// Codes is true if the client understands FrameCode, as RunExec does.
	Codes bool `json:"codes,omitempty"`
	// OfferStdin is true if the client sets ExecIO.Offer. It excludes TTY.
	OfferStdin bool `json:"offer_stdin,omitempty"`
}

// WindowSize is a terminal's size in characters.
type WindowSize struct {
	Rows uint16 `json:"rows"`
	Cols uint16 `json:"cols"`
}

// ExposedTCP returns the TCP ports of Expose.
func (c *Config) ExposedTCP() []int {
	var ports []int
	for _, p := range c.Expose {
		if p.Proto == "" || p.Proto == "tcp" {
			ports = append(ports, p.Port)
		}
	}
	return ports
}
