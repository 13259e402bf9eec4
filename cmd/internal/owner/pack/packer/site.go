package packer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/download"
	"github.com/formthefog/formation/cmd/internal/owner/pack/nodebuild"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/internal/whole"
	"github.com/formthefog/formation/store/formfile"
)

// OnNodeVariable is the environment variable that turns the local builder off, if it is not empty.
const OnNodeVariable = "FORM_BUILD_ON_NODE"

// DefaultArch is the architecture of builds, unless a platform or the swarm says otherwise.
const DefaultArch = "amd64"

// Site says for which nodes a pack is made, and which nodes may build it. Its zero value builds on this
// machine if it can, and else on a node that the user trusts.
type Site struct {
	Hosts []string // as in --on; nil means the instance's, the kit's, or the user's own nodes
	// OnNode says that the user has named Hosts for the build itself, which then always runs there.
	OnNode   bool
	Platform string // as in --platform; "" means the architecture of the hosts
	// Ships says that the pack goes to the swarm next, so that the swarm may be asked about its nodes.
	Ships        bool
	Instance     string // the name of the instance that will run the pack; may be ""
	Confidential bool
	// Fenced says that a program whose guests have a fence has written the steps. They run on a node, which enforces it.
	Fenced bool
}

// Nodes are the machines for which, and on which, a Packer builds.
type Nodes interface {
	// Arch returns the architecture of the site's hosts, or "" if none of them runs VMs.
	Arch(context.Context, Site) (string, error)
	// StartBuilder returns a throw-away VM with this base, on a node that the user trusts.
	StartBuilder(ctx context.Context, s Site, base cid.Cid) (*nodebuild.Machine, error)
}

// ParsePlatform returns the architecture of a platform such as linux/amd64, or "" for "".
func ParsePlatform(platform string) (string, error) {
	arch := strings.TrimPrefix(strings.ToLower(platform), "linux/")
	switch arch {
	case "amd64", "x86_64", "amd64/v1":
		return "amd64", nil
	case "arm64", "aarch64", "arm64/v8":
		return "arm64", nil
	}
	if platform == "" {
		return "", nil
	}
	return "", usererr.Errorf(api.ExitUsage, "--platform: %.80q is neither linux/amd64 nor linux/arm64", platform).Hint("omit it, to build for the swarm's nodes")
}

// site is a Site while it is in use.
type site struct {
	Site
	arch     string
	session  *nodebuild.Session
	reason   atomic.Pointer[error] // why this machine does not build; nil until a node is needed
	usesNode atomic.Bool           // a result may come from a node
}

// At returns a Packer for the packs of one site. Its builds share one builder, which runs until done is
// called. Build, Draft and Rebuild call At themselves.
func (p *Packer) At(ctx context.Context, s Site) (_ *Packer, done func(), err error) {
	at := *p
	at.site = &site{Site: s}
	if at.site.arch, err = p.chooseArch(ctx, s); err != nil {
		return nil, nil, err
	}
	at.site.session = nodebuild.New(ctx, nodebuild.Config{Store: p.Store, CacheDir: at.nodeCache(), Program: at.findProgram, Start: at.startBuilder})
	return &at, at.site.session.Close, nil
}

// chooseArch asks the swarm if it is needed anyway, and remembers its answer for the other builds.
func (p *Packer) chooseArch(ctx context.Context, s Site) (string, error) {
	if arch, err := ParsePlatform(s.Platform); arch != "" || err != nil {
		return arch, err
	}
	record := filepath.Join(p.CacheDir, "arch")
	text, _ := os.ReadFile(record) // the default needs no record
	known, _ := ParsePlatform(string(text))
	known = cmp.Or(known, DefaultArch)
	if p.Nodes == nil || !s.Ships && !s.OnNode {
		return known, nil
	}
	arch, err := p.Nodes.Arch(ctx, s)
	if err == nil {
		arch, err = ParsePlatform(arch)
	}
	if err == nil && arch != "" && arch != known && len(s.Hosts) == 0 {
		err = errors.Join(os.MkdirAll(p.CacheDir, 0o700), whole.Write(record, []byte(arch), 0o600))
	}
	if err != nil { // the next use of the swarm reports it
		p.logger().Debug("cannot learn the architecture of the nodes", "err", err)
	}
	return cmp.Or(arch, known), ctx.Err()
}

func (p *Packer) arch() string {
	if p.site == nil {
		return DefaultArch
	}
	return p.site.arch
}

// nodeCaches returns the folder with the results of builds on nodes.
func (p *Packer) nodeCaches() string { return filepath.Join(p.CacheDir, "nodes") }

// nodeCache returns the site's part of nodeCaches. A result from one node must not stand in for a build on
// another node, or on this machine.
func (p *Packer) nodeCache() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%t %q", p.site.OnNode, p.site.Hosts))
	return filepath.Join(p.nodeCaches(), fmt.Sprintf("%x", sum[:8]))
}

var errChosen = errors.New("--on names a node")

// whyNoSquash returns nil if this machine writes the layers of images and commits.
func (p *Packer) whyNoSquash() error {
	switch {
	case p.site != nil && p.site.OnNode:
		return errChosen
	case p.NoLocalBuilder:
		return fmt.Errorf("%w: %s is set", build.ErrUnsupported, OnNodeVariable)
	}
	if _, err := exec.LookPath("mksquashfs"); err != nil {
		return fmt.Errorf("%w: %w", build.ErrUnsupported, squashfs.ErrNoTool)
	}
	return nil
}

// whyNoSteps returns nil if this machine may be able to run steps. Only a step shows whether it is.
func (p *Packer) whyNoSteps() error {
	switch {
	case p.site != nil && p.site.OnNode:
		return errChosen
	case p.site != nil && p.site.Fenced:
		return fmt.Errorf("%w: only a node keeps the steps within the owner's fence", build.ErrUnsupported)
	case runtime.GOOS != "linux":
		return fmt.Errorf("%w: it does not run Linux", build.ErrUnsupported)
	case runtime.GOARCH != p.arch():
		return fmt.Errorf("%w: its processor is %s, and the pack is for %s", build.ErrUnsupported, runtime.GOARCH, p.arch())
	}
	return p.whyNoSquash()
}

// useNode returns the session that does what this machine does not do, for the given reason.
func (p *Packer) useNode(reason error) (*nodebuild.Session, error) {
	if p.site == nil || p.Nodes == nil {
		return nil, reason
	}
	if p.site.Confidential && !p.site.OnNode {
		return nil, becauseOf(reason, RefuseConfidential("the pack"))
	}
	p.site.reason.CompareAndSwap(nil, &reason)
	p.site.usesNode.Store(true)
	return p.site.session, nil
}

// runSteps calls here or, if this machine cannot build, there.
func runSteps[T any](p *Packer, here func() (T, error), there func(*nodebuild.Session) (T, error)) (result T, err error) {
	if err = p.whyNoSteps(); err == nil {
		if result, err = here(); !errors.Is(err, build.ErrUnsupported) {
			return result, err
		}
	}
	session, err := p.useNode(err)
	if err != nil {
		return result, err
	}
	return there(session)
}

// LayerWriter returns what writes the layers of images and commits: nil for this machine, or else a node.
func (p *Packer) LayerWriter() (squashfs.Writer, error) {
	reason := p.whyNoSquash()
	if reason == nil {
		return nil, nil
	}
	session, err := p.useNode(reason)
	if err != nil {
		return nil, explainBuildError(context.Background(), err)
	}
	return session.Squash, nil
}

// RefuseConfidential returns the error for something confidential that form would have to build on a node.
func RefuseConfidential(what string) error {
	return usererr.Errorf(api.ExitNotAllowed, "%s is confidential, and a node that builds it could change it, so form chooses no node for that", what).
		Hint("build it on a node that you trust with its content, and ship the CID: {form pack build --on NODE}").
		Hint("or work on a Linux machine with squashfs-tools; images and commits need only mksquashfs")
}

// becauseOf adds to the error of a node why form has turned to one.
func becauseOf(reason, err error) error {
	if errors.Is(reason, errChosen) {
		return err
	}
	e := &usererr.Error{Code: api.ExitFailed, Text: reason.Error() + "\nnor can a node: " + err.Error(), Err: errors.Join(reason, err)}
	if cause, ok := errors.AsType[*usererr.Error](err); ok {
		e.Code, e.Hints = cause.Code, cause.Hints
	}
	return e
}

// A noBuilderError means that no builder has started. The image or line that needed one is not at fault.
type noBuilderError struct{ error }

func (e noBuilderError) Unwrap() error { return e.error }

// findNoBuilder returns the noBuilderError in err without the text around it, or nil.
func findNoBuilder(err error) error {
	if e, ok := errors.AsType[noBuilderError](err); ok {
		return e
	}
	return nil
}

func (p *Packer) startBuilder(ctx context.Context) (*nodebuild.Machine, error) {
	reason := *p.site.reason.Load()
	base, err := p.EnsureBase(ctx, formfile.DefaultFrom)
	if err != nil {
		return nil, err
	}
	m, err := p.Nodes.StartBuilder(ctx, p.site.Site, base)
	if err != nil && ctx.Err() == nil {
		text, hints, code := p.Swarm.Explain(err)
		return nil, noBuilderError{becauseOf(reason, &usererr.Error{Code: code, Text: text, Hints: hints, Err: err})}
	}
	if err == nil && !p.site.OnNode {
		progress.Note(ctx, KindBuild, "a node builds, because %v", reason)
	}
	return m, err
}

// findProgram returns a form of this release for the builder's VM, so that both ends build alike.
func (p *Packer) findProgram(ctx context.Context) (string, error) {
	if runtime.GOOS == "linux" && runtime.GOARCH == p.arch() {
		return "/proc/self/exe", nil
	}
	f, err := cmp.Or(p.Release, &download.Release{}).Fetch(ctx, download.LinuxForm.For(p.arch()))
	if err == nil {
		return f.Path, nil
	}
	return "", cmp.Or(ctx.Err(), becauseOf(*p.site.reason.Load(), err))
}
