package packer

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"

	"github.com/distribution/reference"
	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/fogvm/build/base"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// RebuildRequest says where the source of a pack is. Only Source is required.
type RebuildRequest struct {
	// Source is the folder with the Formfile or Dockerfile, or an image file. A pack that is only
	// a registry's image ignores it.
	Source  string
	File    string // as Request.File
	WorkDir string // in which a temporary folder is made; default: the system's
	Verbose bool   // also emit the output of the build steps

	Mirrors, Insecure string // as in Packer

	// On names the nodes that may run the steps, through Packer. Without them, this machine runs the steps:
	// the verdict is only as good as the node, so form chooses none.
	On     []string
	Packer func(*store.Store) *Packer
}

// Values of RebuildResult.Verdict.
const (
	RebuildSameCID   = "same-cid"
	RebuildSameFiles = "same-files" // another CID, but the same files and settings
	RebuildDifferent = "different"  // see Settings and Layers
	RebuildFailed    = "failed"     // there is nothing to compare; see Failure
)

// Values of RebuildResult.Source.
const (
	SourceSame       = "same"
	SourceDifferent  = "different"  // the pack records other steps, files or packages
	SourceUnrecorded = "unrecorded" // as in images; a stored pack may lack its source too
)

// RebuildResult is the comparison of a pack with its rebuild. Its texts may come from the pack or
// the source, so a front end must escape them.
type RebuildResult struct {
	Verdict string `json:"verdict"`
	Pack    string `json:"pack"`
	Rebuilt string `json:"rebuilt,omitempty"` // the CID that the source gives; the store lacks it
	Source  string `json:"source,omitempty"`  // "" if the rebuild failed
	// IgnoresSource is true if the pack was compared with the registry's image that it names itself.
	IgnoresSource bool `json:"ignores_source,omitempty"`
	// Flags were taken from the pack, and change what the source says. --command is one of them.
	Flags    string              `json:"flags,omitempty"`
	Settings []SettingDifference `json:"settings"`
	Layers   []LayerDifference   `json:"layers"` // in the order of the steps
	Failure  *RebuildFailure     `json:"failure,omitempty"`
	// Unchecked names, in sentences, the parts of the pack that were not built from the source.
	Unchecked []string `json:"unchecked"`
}

// SettingDifference is a setting whose value, in JSON, differs. "" means that it is not set.
type SettingDifference struct {
	Name    string `json:"name"`
	Pack    string `json:"pack"`
	Rebuilt string `json:"rebuilt"`
}

// LayerDifference lists the first files of a layer that differ.
type LayerDifference struct {
	Step  string           `json:"step"` // such as "step 2: INSTALL python3"
	Files []FileDifference `json:"files"`
	More  int              `json:"more"` // files that are not listed
}

// FileDifference is one path that differs.
type FileDifference struct {
	Path string `json:"path"`
	// Change is only-in-pack, only-in-rebuild, or the first of these that differs: type, content,
	// link, mode, owner, attributes, time.
	Change string `json:"change"`
}

// RebuildFailure says why the source gave no pack.
type RebuildFailure struct {
	Text         string `json:"text"`             // with the file and the line, if a step has failed
	Step         string `json:"step,omitempty"`   // as in LayerDifference
	Output       string `json:"output,omitempty"` // the step's last lines
	NeedsNetwork bool   `json:"needs_network"`    // the output shows that the step tried to use one
	Hint         string `json:"hint,omitempty"`
}

// Rebuild builds a pack again from its source, and compares the two. The pack must be complete in
// s. It needs no key: the author, the salts, the base, the name and the flags come from the pack.
// It uses no cache, writes nothing to the source, and gives no step a network. Only a container
// image is downloaded. The new layers stay in s until its next GC.
//
// A source that builds another pack, or fails in a step, is a result. An error means that the
// source cannot be read, or that this machine cannot build.
func Rebuild(ctx context.Context, s *store.Store, id cid.Cid, r RebuildRequest) (res RebuildResult, err error) {
	pack, err := s.Pack(ctx, id)
	if err != nil {
		return res, err
	}
	if whole, err := s.Complete(ctx, id); err != nil {
		return res, err
	} else if !whole {
		return res, usererr.Errorf(api.ExitNotFound, "a rebuild needs the layers and the base of %s: %w", id, store.ErrIncomplete).Hint("{form pack pull %s}", id)
	}
	res = RebuildResult{Verdict: RebuildFailed, Pack: id.String(), Settings: []SettingDifference{}, Layers: []LayerDifference{}, Unchecked: listUnchecked(pack)}
	if res.Failure = refuseRebuild(pack); res.Failure != nil {
		return res, nil
	}
	if res.Failure, err = checkVerityRoots(ctx, s, pack); err != nil || res.Failure != nil {
		return res, err
	}
	flags, err := RecordedOverrides(pack.Run)
	if err != nil {
		return res, err
	}
	res.IgnoresSource = sourceOf(pack, r) != r.Source
	in, err := readContext(Request{Source: sourceOf(pack, r), File: r.File, Name: pack.Name, Verbose: r.Verbose})
	if err != nil {
		return res, err
	}
	res.Flags = flags.String()
	if in.file != nil && in.file.Name != pack.Name {
		res.Flags = strings.TrimSpace(res.Flags + " --name " + pack.Name)
	}
	// The cache is new and empty, so every step runs, and images are verified again.
	p, site := &Packer{Store: s, Mirrors: r.Mirrors, Insecure: r.Insecure}, Site{Platform: cmp.Or(pack.Arch, DefaultArch)}
	if len(r.On) > 0 {
		p, site.Hosts, site.OnNode = new(*r.Packer(s)), r.On, true
		res.Unchecked = append(res.Unchecked, fmt.Sprintf("The steps ran on %s, whose host could have changed their result.", strings.Join(r.On, " or ")))
	}
	p.rebuilt = pack
	if p.CacheDir, err = os.MkdirTemp(r.WorkDir, "formation-rebuild"); err != nil {
		return res, fmt.Errorf("rebuild: %w", err)
	}
	defer func() { err = errors.Join(err, build.RemoveCache(context.WithoutCancel(ctx), p.CacheDir)) }()
	at, done, err := p.At(ctx, site)
	if err != nil {
		return res, err
	}
	d, steps, err := at.rebuildDraft(ctx, in, &res)
	done()
	if len(r.On) == 0 && errors.Is(err, build.ErrUnsupported) {
		return res, usererr.Errorf(api.ExitFailed, "%w", err).Hint("to rebuild on a node that you trust, add --on NODE")
	}
	if err != nil || res.Failure != nil {
		return res, err
	}
	if Label(pack.Run, pulledLabel) == "" { // form pack build drops it with flags, and form ship does not
		setPackLabel(&d.Root.Run, pulledLabel, "")
	}
	root, err := d.withFlags(ctx, pack.Name, flags)
	if err == nil {
		err = p.finishConfidential(ctx, &root)
	}
	if err != nil {
		return res, err
	}
	return res, res.compare(ctx, s, pack, root, steps)
}

func refuseRebuild(pack *rootnode.Root) *RebuildFailure {
	switch {
	case pack.Parent != nil:
		return &RebuildFailure{
			Text: "the pack was committed from a running VM, so no source builds it", Hint: "the pack that it started from is " + pack.Parent.String(),
		}
	case len(pack.Run.Services) > 0:
		return &RebuildFailure{Text: "the pack contains several services of a compose file, and such packs cannot be rebuilt"}
	}
	return nil
}

func listUnchecked(pack *rootnode.Root) []string {
	out := []string{fmt.Sprintf("The base %s was not rebuilt. It supplies the kernel, and the keys that verify packages.", pack.Base)}
	if name := strings.TrimPrefix(pack.Run.Image, dockerfileOrigin); name != "" && name != "scratch" {
		out = append(out, fmt.Sprintf("The image %s was compared only by its digest. Its source is unchecked.", name))
	}
	return out
}

// sourceOf returns the registry's image if the pack is no more than that, and else r.Source.
func sourceOf(pack *rootnode.Root, r RebuildRequest) string {
	if _, err := reference.ParseNamed(pack.Run.Image); err != nil || pack.Source != nil || r.File != "" || firstExisting(r.Source, "Formfile") != "" {
		return r.Source
	}
	if pulled := Label(pack.Run, pulledLabel); looksLikeImage(pulled) {
		return pulled
	}
	return pack.Run.Image
}

// recordedImage returns the reference by digest, and the name, of the image that ref meant when the
// pack under test was built. Both are "" if the pack does not record it.
func (p *Packer) recordedImage(ref string) (pinned, name string) {
	if p.rebuilt == nil {
		return "", ""
	}
	name = strings.TrimPrefix(p.rebuilt.Run.Image, dockerfileOrigin)
	recorded, err := reference.ParseNamed(name)
	canonical, ok := recorded.(reference.Canonical)
	if err != nil || !ok {
		return "", ""
	}
	if tagged, _, _ := strings.Cut(name, "@"); normalReference(ref) != normalReference(tagged) && ref != name {
		return "", ""
	}
	return canonical.Name() + "@" + canonical.Digest().String(), name
}

// rebuildDraft builds the source of p.rebuilt, and names the step of each layer. If the source is
// at fault, it sets res.Failure.
func (p *Packer) rebuildDraft(ctx context.Context, in buildInput, res *RebuildResult) (d Draft, steps []string, err error) {
	if in.source.kind == sourceFormfile {
		d, steps, err = p.rebuildFormfile(ctx, in, res)
	} else if d, err = p.draftImageOn(ctx, in, p.rebuilt.Base); err == nil {
		steps = make([]string, len(d.Root.Layers))
	}
	if failure := describeFailure(err); failure != nil && ctx.Err() == nil {
		res.Failure, err = failure, nil
	}
	return d, steps, err
}

func (p *Packer) rebuildFormfile(ctx context.Context, in buildInput, res *RebuildResult) (d Draft, steps []string, err error) {
	from, err := p.resolveFrom(ctx, &in)
	if err != nil {
		return d, nil, err
	}
	used, err := p.Store.Base(ctx, p.rebuilt.Base)
	if err != nil {
		return d, nil, err
	}
	if id, err := cid.Decode(from); err == nil && id != p.rebuilt.Base && !base.IsDerivedFrom(used, id) {
		res.Failure = &RebuildFailure{Text: fmt.Sprintf("%s builds on the base %s, but the pack has %s", in.file.Source, id, p.rebuilt.Base)}
		return d, nil, nil
	}
	options := p.buildOptions(ctx, in, p.rebuilt.Base)
	if options.Lock, err = in.loadLock(); err != nil {
		return d, nil, err
	}
	task := progress.Start(ctx, KindBuild, "rebuilding "+in.file.Name)
	defer task.Done()
	built, err := p.runFormfile(ctx, options)
	if err != nil {
		return d, nil, explainBuildError(ctx, err)
	}
	return Draft{Root: &built.Root}, built.LayerSteps, nil
}

// noNetwork matches what programs print when they have no network.
var noNetwork = regexp.MustCompile(`(?i)network is unreachable|(could not|unable to|cannot|failed to) (resolve|connect)|temporary failure (in name resolution|resolving)|EAI_AGAIN|ENOTFOUND|ENETUNREACH|bad address|dial (tcp|udp)|connection refused`)

// describeFailure returns nil unless the source is the cause of err.
func describeFailure(err error) *RebuildFailure {
	if e, ok := errors.AsType[*build.StepError](err); ok {
		text, _, _ := strings.Cut(e.Step.Text, "\n")
		f := &RebuildFailure{Text: e.Error(), Step: fmt.Sprintf("step %d: %s", e.Index, text), Output: e.Tail, NeedsNetwork: noNetwork.MatchString(e.Tail)}
		if f.NeedsNetwork {
			f.Hint = "a rebuild has no network; the author must COPY or INSTALL what this step downloads"
		}
		return f
	}
	if e, ok := errors.AsType[*build.LockError](err); ok {
		if e.Unlocked {
			return &RebuildFailure{Text: e.Error(), Hint: "ask the author for the Formfile.lock of this pack"}
		}
		return &RebuildFailure{Text: e.Error(), Hint: "check that this Formfile.lock belongs to the pack; " +
			"then ask the author for the URL from form pack publish --packages, or a file from form pack export --packages, and give that to form verify"}
	}
	if e, ok := errors.AsType[*build.ContextError](err); ok {
		return &RebuildFailure{Text: e.Error()}
	}
	if errors.Is(err, build.ErrOffline) {
		return &RebuildFailure{Text: err.Error(), NeedsNetwork: true}
	}
	return nil
}

// compare fills in the verdict. steps names the step of each layer of root.
func (res *RebuildResult) compare(ctx context.Context, s *store.Store, pack *rootnode.Root, root rootnode.Root, steps []string) error {
	switch root.Author = pack.Author; {
	case pack.Source == nil:
		res.Source, root.Source = SourceUnrecorded, nil
	case root.Source != nil && bytes.Equal(root.Source.Digest, pack.Source.Digest):
		res.Source = SourceSame
	default:
		res.Source = SourceDifferent
	}
	id, err := store.PackCID(root)
	if err != nil {
		return err
	}
	if res.Rebuilt = id.String(); res.Rebuilt == res.Pack {
		res.Verdict = RebuildSameCID
		return nil
	}
	if res.Settings, err = diffSettings(res.Pack, *pack, root); err != nil {
		return err
	}
	for up := 1; up <= max(len(pack.Layers), len(root.Layers)); up++ { // from the lowest layer
		diff := LayerDifference{Step: "a layer that only the pack has"}
		if at := len(root.Layers) - up; at >= 0 {
			diff.Step = cmp.Or(steps[at], fmt.Sprintf("layer %d of the image", up))
		}
		if err := diff.compareLayers(ctx, s, fromBottom(pack.Layers, up), fromBottom(root.Layers, up)); err != nil {
			return fmt.Errorf("compare the files of %s: %w", diff.Step, err)
		}
		if len(diff.Files) > 0 {
			res.Layers = append(res.Layers, diff)
		}
	}
	if res.Verdict = RebuildSameFiles; len(res.Settings)+len(res.Layers) > 0 {
		res.Verdict = RebuildDifferent
	}
	return nil
}

func fromBottom(layers []rootnode.Entry, n int) *rootnode.Entry {
	if n > len(layers) {
		return nil
	}
	return &layers[len(layers)-n]
}

// ExplainMissingPackages adds a hint to store.ErrNoPackages, for a command with the flag --packages.
func ExplainMissingPackages(err error) error {
	if errors.Is(err, store.ErrNoPackages) {
		return usererr.Errorf(api.ExitNotFound, "%w", err).Hint("run the command on the machine that built the pack, or omit --packages")
	}
	return err
}
