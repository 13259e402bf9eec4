// Package formfile parses Formfiles, which describe what an instance contains and how it runs.
// instructions.go lists the instructions and explains how to add one.
//
// Guarantees:
//   - Parse reports all errors of a file in one pass, sorted by position, each with the line and
//     column of the offending word. It never panics and reads nothing but its arguments.
//   - A *File that Parse returns without an error is within all limits of the language (see the
//     constants). Callers need not check them again.
//   - The size of the file and the numbers of words, steps and errors are limited.
//
// Columns are 1-based and count Unicode code points; a tab is one column. Words of a continued
// instruction keep their original line and column.
//
// The parser does not check that the base, the packages or COPY sources exist, or that sshd accepts
// an SSH key. The builder finds that out.
package formfile

import (
	"encoding/json"
	"time"

	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/store/run"
)

// Limits of the language.
const (
	MaxFileBytes   = 1 << 20   // a Formfile
	MaxLineBytes   = 256 << 10 // one instruction, with its continuations
	MaxWords       = 2048      // of one instruction
	MaxValueBytes  = 4 << 10   // one ENV value, description, entrypoint word, password …
	MaxRunBytes    = 64 << 10
	MaxSteps       = 128 // COPY, INSTALL, RUN and WORKDIR instructions
	MaxUsers       = 32
	MaxEnv         = 256
	MaxExpose      = 64
	MaxPackages    = 1024 // words of one INSTALL
	MaxSources     = 256  // sources of one COPY
	MaxEntrypoint  = 256  // words of an ENTRYPOINT
	MaxErrors      = 100  // errors reported for one file
	MaxSSHKeys     = 32   // per USER
	MaxMounts      = 32   // of one RUN
	MaxLabels      = 64
	MinVCPU        = 1
	MaxVCPU        = 128
	MinMemoryBytes = 128 * MiB
	MaxMemoryBytes = 256000 * MiB
	MinDiskBytes   = 1 * GiB
	MaxDiskBytes   = 65535 * GiB
	MaxReplicas    = 64
	MaxGPUCount    = 8
)

// Units of MEM and DISK.
const (
	KiB uint64 = 1 << 10
	MiB uint64 = 1 << 20
	GiB uint64 = 1 << 30
	TiB uint64 = 1 << 40
)

// Defaults for omitted instructions.
const (
	DefaultFrom        = "debian:12"
	DefaultVCPU        = 1
	DefaultMemoryBytes = 512 * MiB
	DefaultDiskBytes   = 5 * GiB
	DefaultVolumeBytes = 5 * GiB
	DefaultWorkdir     = "/"
	DefaultRestart     = "always"
	DefaultInit        = "agent"
	Systemd            = "systemd" // the other INIT, and the default without an ENTRYPOINT
	DefaultPartition   = "keep"
	DefaultShell       = "/bin/bash"
)

// File is a parsed Formfile. It is plain data: treat it as read-only.
type File struct {
	Source      string     `json:"source"` // the name given to Parse
	Name        string     `json:"name"`   // DNS label
	Description string     `json:"description,omitempty"`
	From        string     `json:"from"` // see FromKind; DefaultFrom if not given
	FromPos     Pos        `json:"-"`
	VCPU        int        `json:"vcpu"`
	MemoryBytes uint64     `json:"memory_bytes"` // whole MiB
	DiskBytes   uint64     `json:"disk_bytes"`   // whole MiB
	GPUs        []GPU      `json:"gpus,omitempty"`
	Users       []User     `json:"users,omitempty"`
	Steps       []Step     `json:"steps,omitempty"`
	Env         []EnvVar   `json:"env,omitempty"` // all ENV of the file, in order; a later one wins
	Workdir     string     `json:"workdir"`       // the last WORKDIR, cleaned, absolute
	NoCopy      bool       `json:"nocopy,omitempty"`
	Expose      []Port     `json:"expose,omitempty"`
	Health      *Health    `json:"health,omitempty"`
	Restart     string     `json:"restart"`            // always | on-failure | never
	Init        string     `json:"init"`               // DefaultInit | Systemd
	InitWritten bool       `json:"-"`                  // the file has an INIT instruction
	Replicas    int        `json:"replicas,omitempty"` // 0: not given
	Partition   string     `json:"partition"`          // keep | stop-minority | fence
	Entrypoint  []string   `json:"entrypoint,omitempty"`
	Labels      []Label    `json:"labels,omitempty"` // in order, no key twice
	Warnings    []*Warning `json:"warnings,omitempty"`
	// Domains go into the spec and not into the pack, so that a change of them restarts no VM.
	Domains []domain.Rule `json:"domains,omitempty"`

	run.Settings
	UserPos Pos `json:"-"` // of the last USER that selects an account
}

// Label is an annotation for people and their tools. Formation does not act on it.
type Label struct {
	Key   string `json:"key"`
	Value string `json:"value"`
}

// Pos is a position in the file: 1-based line, 1-based column in code points.
type Pos struct {
	Line int `json:"line"`
	Col  int `json:"col"`
}

// GPU is a request for Count devices of one model.
type GPU struct {
	Model string `json:"model"` // one of GPUModels
	Count int    `json:"count"` // 1–MaxGPUCount
}

// GPUModels are the models a Formfile may name.
var GPUModels = []string{"B200", "H100", "H200", "RTX5090"}

// User is an account that the guest creates at boot. It is not stored in any layer.
type User struct {
	Pos          Pos      `json:"pos"`
	Username     string   `json:"username"`
	Password     Secret   `json:"password,omitempty"`      // as written; the builder hashes it
	PasswordHash Secret   `json:"password_hash,omitempty"` // given already hashed in crypt(3) form
	SSHKeys      []string `json:"ssh_authorized_keys,omitempty"`
	LockPassword bool     `json:"lock_passwd,omitempty"`
	Sudo         bool     `json:"sudo,omitempty"`
	Shell        string   `json:"shell"`
	SSHPwauth    bool     `json:"ssh_pwauth,omitempty"`
	DisableRoot  bool     `json:"disable_root"`              // default true
	ExpirePasswd bool     `json:"chpasswd_expire,omitempty"` // default false: an expired password blocks key logins without a terminal
	Groups       []string `json:"groups,omitempty"`          // supplementary
}

// Secret is text that must not reach logs or --json: every formatter shows
// "[redacted]". Convert it with string(s) to use it.
type Secret string

func (s Secret) String() string   { return s.redactedText() }
func (s Secret) GoString() string { return s.redactedText() }

// MarshalJSON writes "[redacted]", or "" for an empty secret.
func (s Secret) MarshalJSON() ([]byte, error) { return json.Marshal(s.redactedText()) }

func (s Secret) redactedText() string {
	if s == "" {
		return ""
	}
	return "[redacted]"
}

// EnvVar is one assignment. Scope is "system", "user:NAME" or "service:NAME".
// Only system variables reach RUN steps.
type EnvVar struct {
	Scope string `json:"scope"`
	Key   string `json:"key"`
	Value string `json:"value"`
	Pos   Pos    `json:"-"` // of the scope, if it is written
}

// Port is one port that the instance offers.
type Port struct {
	Port   int    `json:"port"`
	Proto  string `json:"proto"` // tcp | udp
	Public bool   `json:"public,omitempty"`
	Sticky bool   `json:"sticky,omitempty"` // a client stays on one replica; public TCP only
}

// Health is the check that decides whether the instance is ready and healthy.
type Health struct {
	Kind     string        `json:"kind"` // cmd | tcp | http
	Command  []string      `json:"command,omitempty"`
	Port     int           `json:"port,omitempty"`
	Path     string        `json:"path,omitempty"` // http only, starts with "/"
	Host     string        `json:"host,omitempty"` // http only: the Host header; empty: the address
	Interval time.Duration `json:"interval_ns"`    // default 10 s; 1 s – 1 h
	Timeout  time.Duration `json:"timeout_ns"`     // default 5 s; 100 ms – 10 min
	Retries  int           `json:"retries"`        // default 3; 1–100
}

// Op is the instruction of a Step.
type Op string

// The instructions that make up Steps.
const (
	OpCopy    Op = "COPY"
	OpInstall Op = "INSTALL"
	OpRun     Op = "RUN"
	OpEnv     Op = "ENV"
	OpWorkdir Op = "WORKDIR"
)

// Step is one instruction that the builder executes, in file order. Of Copy, Install and Run, only
// the field for Op is set. Workdir, Env and User are the state at this step, including its own ENV
// or WORKDIR. Env contains system scope only, later entries win, and all steps share its memory.
type Step struct {
	Pos     Pos      `json:"pos"`
	Words   []Pos    `json:"-"` // of COPY's sources and destination, INSTALL's packages, WORKDIR's path
	Op      Op       `json:"op"`
	Text    string   `json:"text"` // the instruction on one line, for display and cache keys
	Workdir string   `json:"workdir"`
	Env     []EnvVar `json:"env,omitempty"`
	User    string   `json:"user,omitempty"` // runs a RUN, owns a new WORKDIR; see Settings.User
	UserPos Pos      `json:"-"`
	Copy    *Copy    `json:"copy,omitempty"`
	Install []string `json:"install,omitempty"` // package names, perhaps with =version, /release or :arch
	Run     []string `json:"run,omitempty"`     // argv; the shell form is /bin/sh -c TEXT
	Mounts  []Mount  `json:"mounts,omitempty"`  // of a RUN
}

// Types of a Mount.
const (
	MountBind   = "bind"   // a file or folder of the context
	MountCache  = "cache"  // a folder that is kept from build to build
	MountSecret = "secret" // a secret given to the build
	MountTmpfs  = "tmpfs"
)

// Mount is one --mount of a RUN, with its defaults filled in. Its content enters no layer.
type Mount struct {
	Pos      Pos    `json:"-"`
	Type     string `json:"type"`
	Target   string `json:"target,omitempty"`   // absolute and cleaned; "" for a secret that is only a variable
	Source   string `json:"source,omitempty"`   // bind: cleaned, relative to the context
	ID       string `json:"id,omitempty"`       // cache, secret
	Env      string `json:"env,omitempty"`      // secret: the variable that gets its value
	Required bool   `json:"required,omitempty"` // secret: the step fails without it
	ReadOnly bool   `json:"readonly,omitempty"` // bind, cache; writes to a bind are discarded
	UID      int    `json:"uid,omitempty"`      // cache, secret
	GID      int    `json:"gid,omitempty"`
	Mode     uint32 `json:"mode,omitempty"`
}

// VolatileDirs are the top-level directories that are separate file systems, both in a step and in
// the instance. They are empty at each start, so COPY cannot fill them.
var VolatileDirs = []string{"proc", "sys", "dev", "run", "tmp"}

// Volatile returns the entry of VolatileDirs, with a leading slash, that contains the cleaned
// absolute path p. It returns "" if there is none.
func Volatile(p string) string {
	for _, d := range VolatileDirs {
		if isWithin(p, "/"+d) {
			return "/" + d
		}
	}
	return ""
}

// Copy copies files of the context into the image.
//
// Sources are slash-separated, relative to the context, cleaned, and never start with "..". They
// may contain the globs of path.Match. Dest is absolute and cleaned.
//
// DestIsDir is set if Dest was written with a trailing slash or as ".", if there are several
// sources, or if Dest is a WORKDIR of this file or a parent of one. So "COPY ./hello.py /app" with
// "WORKDIR /app" creates /app/hello.py. The builder also treats Dest as a directory if the image
// has one there, or if a glob matches several files. Otherwise a single file gets the name Dest.
// The content of a source directory always goes into Dest.
type Copy struct {
	Sources   []string `json:"sources"`
	Dest      string   `json:"dest"`
	DestIsDir bool     `json:"dest_is_dir,omitempty"`
	Chown     string   `json:"chown,omitempty"` // user[:group], names or numbers
	ChownPos  Pos      `json:"-"`
	Chmod     *uint32  `json:"chmod,omitempty"`    // 0–07777
	Implicit  bool     `json:"implicit,omitempty"` // added for a file without COPY or NOCOPY: copies the context to WORKDIR
}
