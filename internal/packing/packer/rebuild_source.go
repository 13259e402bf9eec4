package packer

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/fogvm/base"
	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/internal/text/progress"
)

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
