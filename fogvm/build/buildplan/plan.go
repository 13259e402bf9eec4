// Package buildplan describes a compiled Dockerfile as plain data: a graph of file systems, each
// made from others by one step. Package dockerfile writes a plan, and fogvm/build executes it.
//
// The JSON of a Run, a Mount and an Action is part of a cache key. It omits their input nodes,
// which the key identifies by content.
package buildplan

import (
	"github.com/formthefog/formation/store/rootnode"
)

// MaxSteps bounds the nodes of a plan. Overlayfs stacks at most 500 folders.
const MaxSteps = 400

// Node is a file system; nil is the empty one. Exactly one of Context, Image, Download, Git,
// Run and Actions is set.
type Node struct {
	Line int    // in the Dockerfile, from 1
	Text string // the instruction; "" for a step that the user did not write

	Context  bool             // the build context folder
	Image    []rootnode.Entry // layers, topmost first
	Download *Download
	Git      *Git

	Parent  *Node // the file system that Run or Actions change
	Run     *Run
	Actions []Action
}

// Download is a file system with one file from a web server.
type Download struct {
	URL, Name string
	Checksum  string // such as "sha256:…"; "": any content
}

// Git is a checkout of a repository.
type Git struct {
	URL, Ref   string // Ref "": the default branch
	Folder     string // in the repository; "": all of it
	Commit     string // the checkout's hash must start with it
	KeepGitDir bool
	Submodules bool
}

// Run is one command.
type Run struct {
	Args, Env []string
	Dir, User string
	NoNetwork bool
	Mounts    []Mount
	Proxies   []string `json:"-"` // variables that do not change the result
}

// Mount is available during one command only. Its content enters no layer.
type Mount struct {
	Type     string // formfile.MountBind and its siblings
	Target   string // absolute; "" for a secret that is only a variable
	From     *Node  `json:"-"` // the source of a bind, or the initial content of a cache
	Source   string // path in From
	ID       string // of a cache or a secret
	Env      string // the variable that gets a secret
	Required bool   // of a secret
	ReadOnly bool
	UID, GID int    // of a secret, or of a cache without From
	Mode     uint32 // applies where UID does
}

// Kinds of an Action.
const (
	MakeDir  = "mkdir"
	MakeFile = "mkfile"
	Copy     = "copy"
)

// Action changes files without running a program of the image.
type Action struct {
	Kind     string
	Dest     string // ends in a slash if it must be a folder
	Owner    string // "user" or "user:group", by name or number; "": root's, or as in From
	Mode     int    // -1: as in From
	ModeText string // such as "u+x", in place of Mode
	Content  []byte // of MakeFile

	From             *Node `json:"-"`
	Source           string
	Wildcards        bool // Source is a pattern, which may match nothing
	FollowLinks      bool
	FolderContents   bool // copy the entries of a folder, not the folder
	Unpack           bool // a tar archive is unpacked
	Include, Exclude []string
	Required         []string // paths that From must have
}

// IsStep reports whether the node changes its Parent.
func (n *Node) IsStep() bool { return n != nil && (n.Run != nil || len(n.Actions) > 0) }

// Mounts returns the mounts of the node's command, if it has one.
func (n *Node) Mounts() []Mount {
	if n.Run == nil {
		return nil
	}
	return n.Run.Mounts
}

// Steps returns the steps that build the node, each after its inputs.
func (n *Node) Steps() []*Node {
	var steps []*Node
	seen := map[*Node]bool{}
	var visit func(*Node)
	visit = func(n *Node) {
		if !n.IsStep() || seen[n] {
			return
		}
		seen[n] = true
		for _, a := range n.Actions {
			visit(a.From)
		}
		for _, m := range n.Mounts() {
			visit(m.From)
		}
		visit(n.Parent)
		steps = append(steps, n)
	}
	visit(n)
	return steps
}
