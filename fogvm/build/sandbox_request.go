package build

import "github.com/formthefog/formation/fogvm/build/buildplan"

// Process names of the helpers, which are the builder's own binary started again. A helper reads a
// JSON request from fd 3, and writes a JSON reply to fd 4.
const (
	helperName = "formation-sandbox" // handles one request
	usernsName = "formation-userns"  // waits for its user ID mapping, then becomes the broker
	brokerName = "formation-broker"  // root of a user namespace; starts one helper
)

// Values of request.Mode.
const (
	modeRun     = "run"     // run commands in the image
	modeCopy    = "copy"    // unpack a tar stream (stdin) into the image
	modePack    = "pack"    // pack the diffs of steps into a squashfs image
	modeInspect = "inspect" // mount the base and read its accounts
	modeExtract = "extract" // unpack a squashfs image into a directory
	modeRemove  = "remove"  // delete a directory tree

	modeActions      = "actions"       // do COPY, ADD or WORKDIR of a Dockerfile
	modeProbe        = "probe"         // test whether this host can mount the stack
	modeExtractLayer = "extract-layer" // like modeExtract, keeping overlay marks
	modeMeasure      = "measure"       // add up the sizes in a directory tree
	modeCapabilities = "capabilities"  // set the capabilities of files in a directory
)

// A stack lists the file systems below a step.
type stack struct {
	Base    string   `json:"base"`              // squashfs image or directory
	IsImage bool     `json:"is_image"`          // Base is an image, to be mounted by loop
	Lowers  []string `json:"lowers"`            // diffs of the earlier steps, topmost first
	Layers  []string `json:"layers"`            // of a container image, between Lowers and Base: squashfs images or directories
	Scratch string   `json:"scratch,omitempty"` // an empty directory to mount things on
}

// A request is a helper's task. All paths are absolute.
type request struct {
	Mode   string `json:"mode"`
	Userns bool   `json:"userns"` // in a user namespace: overlay marks are user.overlay.*
	Stack  stack  `json:"stack"`
	Work   string `json:"work,omitempty"` // holds "upper" and "work" of the overlay

	Run    *runRequest  `json:"run,omitempty"`
	Copy   *copyRequest `json:"copy,omitempty"`
	Pack   *packRequest `json:"pack,omitempty"`
	Target string       `json:"target,omitempty"` // extract, remove, measure, capabilities

	Actions      []actionRequest   `json:"actions,omitempty"`
	Capabilities map[string][]byte `json:"capabilities,omitempty"` // by path below Target
}

type actionRequest struct {
	buildplan.Action
	Stack stack
}

type mountRequest struct {
	buildplan.Mount
	Stack   stack  // of a bind
	Dir     string // the cache's folder; for a bind, like request.Work
	Content []byte // of a secret

	fd int // in the helper: the mount before it is attached
}

// A runRequest is a list of commands, run until one fails.
type runRequest struct {
	Commands [][]string `json:"commands"`
	Env      []string   `json:"env"`
	Dir      string     `json:"dir"`     // made if it is missing
	Mkdirs   []string   `json:"mkdirs"`  // made before the commands
	Users    accounts   `json:"users"`   // the accounts that the guest will create, which own their homes
	Borrow   bool       `json:"borrow"`  // add Users to the image during the step
	Folders  bool       `json:"folders"` // create the packages' folders in /run
	User     string     `json:"user"`    // runs the commands and owns Mkdirs, as Settings.User; "": root
	Groups   []string   `json:"groups"`  // of User, in addition to those in the image
	OwnEnv   []string   `json:"own_env"` // the part of Env that overrides the account's variables
	Resolv   []byte     `json:"resolv"`  // /etc/resolv.conf during the step
	CACerts  []byte     `json:"ca_certs"`
	Install  bool       `json:"install"`  // no service may start; use the package cache
	Packages []string   `json:"packages"` // of INSTALL; must exist when the last command starts
	Start    string     `json:"start"`    // the entrypoint in shell form, for warnings
	Owner    string     `json:"owner"`    // the entrypoint's user, for warnings; "": root
	AptLists string     `json:"apt_lists"`
	AptDebs  string     `json:"apt_debs"`

	Lock *lockRequest `json:"lock,omitempty"` // of INSTALL

	Mounts    []mountRequest `json:"mounts"`
	SecretEnv []string       `json:"secret_env"` // overrides all other variables
	Docker    bool           `json:"docker"`     // a step of a Dockerfile: nothing but Mounts is lent
	NoNetwork bool           `json:"no_network"`
}

type copyRequest struct {
	Dest      string   `json:"dest"`
	DestIsDir bool     `json:"dest_is_dir"`
	Single    bool     `json:"single"` // one regular file: it may take the name Dest
	Chown     string   `json:"chown"`
	Chmod     *uint32  `json:"chmod"`
	Users     accounts `json:"users"` // the accounts that the guest will create
}

type packRequest struct {
	Uppers  []string `json:"uppers"` // topmost first; more than one are merged
	Clean   bool     `json:"clean"`  // remove the package managers' leftovers from the only upper
	Install bool     `json:"install"`
	Image   string   `json:"image"`   // the squashfs image to write, if anything changed; "": only the digest
	Started int64    `json:"started"` // Unix seconds; newer files were made by this step
	Latest  int64    `json:"latest"`  // Unix seconds; newer files get this time; 0: Epoch
	Docker  bool     `json:"docker"`  // of a Dockerfile: /tmp and /run belong to the layer
}

type reply struct {
	Error    string    `json:"error,omitempty"`
	Kind     string    `json:"kind,omitempty"`    // of the error: kindContext, kindHost
	At       string    `json:"at,omitempty"`      // of a kindContext: inputError.at
	ExitCode int       `json:"exit_code"`         // of the command that failed
	Missing  []int     `json:"missing,omitempty"` // the indexes of Packages that do not exist
	Entries  int       `json:"entries"`           // pack: entries in the layer
	Bytes    int64     `json:"bytes"`             // pack: file content
	Digest   string    `json:"digest"`            // pack: SHA-256 of the tar stream, in hex
	Warnings []string  `json:"warnings,omitempty"`
	Accounts *accounts `json:"accounts,omitempty"` // inspect
	HasCA    bool      `json:"has_ca"`             // inspect: the base has CA certificates
	Systemd  bool      `json:"systemd,omitempty"`  // inspect: the base has systemd

	Lock *lockReply `json:"lock,omitempty"`
}

const (
	kindContext = "context" // the author can fix it
	kindHost    = "machine" // a limitation of this host
)

// Epoch, 2025-01-01 UTC, replaces all later times in a layer. Files of packages keep their older
// times, which the Debian archive fixes.
const Epoch = 1735689600
