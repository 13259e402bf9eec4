package packer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/download"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/spell"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
)

// BaseRequest describes a base to build from the Debian archive. Only Name is required.
type BaseRequest struct {
	Name, Suite, Mirror, SecurityMirror string
	Platform                            string // as in --platform; "" means this machine's
	Assembled                           string // a folder that already contains the base's files

	// Confidential derives the confidential sibling of the base Name, which may also be a CID. Agent is
	// the path of form-guest-confidential. Assembled then keeps the parts from Debian for the next build.
	Confidential bool
	Agent        string
}

// BuildBase builds a base, and gives it its name in the store.
func (p *Packer) BuildBase(ctx context.Context, r BaseRequest) (cid.Cid, error) {
	arch, err := ParsePlatform(r.Platform)
	if err != nil {
		return cid.Undef, err
	}
	arch = cmp.Or(arch, runtime.GOARCH)
	if !r.Confidential {
		r.Name = formfile.BaseFor(r.Name, arch)
	}
	id, err := p.buildBase(ctx, r, arch)
	if err != nil {
		return cid.Undef, err
	}
	if r.Confidential {
		b, err := p.Store.Base(ctx, id)
		if err != nil {
			return cid.Undef, err
		}
		r.Name = b.Name
	}
	if err := p.Store.SetName(r.Name, id, nil); err != nil {
		return cid.Undef, fmt.Errorf("name the base: %w", err)
	}
	return id, nil
}

// EnsureBase returns the base that FROM names, after fetching whatever the store lacks of it. At a Site,
// the base is for the site's architecture. See formfile.BaseFor for its name. If the local base of that name is
// for another architecture, the swarm's base is kept beside it, as NAME-ARCH.
func (p *Packer) EnsureBase(ctx context.Context, from string) (cid.Cid, error) {
	if _, err := cid.Decode(from); err != nil && !p.hasFittingBase(ctx, from) {
		from = formfile.BaseFor(from, p.arch())
	}
	id, err := p.ensureNamedBase(ctx, from)
	if err != nil || p.site == nil {
		return id, err
	}
	has, fits := p.archOfBase(ctx, id)
	if fits {
		return id, nil
	}
	beside := from + "-" + p.arch()
	if id, err := p.Store.Resolve(beside); err == nil && p.EnsurePack(ctx, id) == nil {
		if _, fits := p.archOfBase(ctx, id); fits {
			return id, nil
		}
	}
	id, err = p.fetchBaseAs(ctx, from, beside, func(id cid.Cid) error {
		if arch, fits := p.archOfBase(ctx, id); !fits {
			return fmt.Errorf("the swarm's base of that name is for %s", arch)
		}
		return nil
	})
	if err == nil || ctx.Err() != nil {
		return id, err
	}
	why, _, _ := p.Swarm.Explain(err)
	return cid.Undef, usererr.Errorf(api.ExitNotFound, "base %s is for %s, and the pack needs one for %s: %s", from, has, p.arch(), why).
		Hint("to build for %s instead: --platform linux/%[1]s", has).
		Hint("or make a base on an %s machine, and import it here: {form base build --name %s}", p.arch(), beside)
}

func (p *Packer) hasFittingBase(ctx context.Context, name string) (fits bool) {
	if id, err := p.Store.Resolve(name); err == nil {
		_, fits = p.archOfBase(ctx, id)
	}
	return fits
}

// archOfBase counts a base that cannot be read as fitting, because its next reader has the better error.
func (p *Packer) archOfBase(ctx context.Context, id cid.Cid) (arch string, fits bool) {
	b, err := p.Store.Base(ctx, id)
	if err != nil {
		return "", true
	}
	arch = cmp.Or(b.Arch, DefaultArch)
	return arch, arch == p.arch()
}

// ensureNamedBase returns the base that FROM names, after fetching whatever the store lacks of it. The
// swarm's base comes before the released one, because the nodes have it already.
func (p *Packer) ensureNamedBase(ctx context.Context, from string) (cid.Cid, error) {
	if id, err := cid.Decode(from); err == nil {
		return id, p.EnsurePack(ctx, id)
	}
	id, err := p.Store.Resolve(from)
	if err == nil {
		return id, p.EnsurePack(ctx, id)
	}
	if !errors.Is(err, store.ErrNotFound) {
		return cid.Undef, err
	}
	progress.Note(ctx, KindBase, "base %s is not on this machine; asking the swarm for it", from)
	id, ferr := p.FetchBase(ctx, from)
	if ferr == nil || ctx.Err() != nil {
		return id, ferr
	}
	if id, err = p.ImportReleasedBase(ctx, from); !errors.Is(err, download.ErrMissing) {
		return id, err
	}
	if _, _, code := p.Swarm.Explain(ferr); code == api.ExitNotFound {
		if id, err := p.findOwnBase(ctx, from); err != nil {
			progress.Note(ctx, KindBase, "cannot take the base from your instances: %v", err)
		} else if id.Defined() {
			return id, nil
		}
	}
	return cid.Undef, p.explainMissingBase(from, ferr, err)
}

// findOwnBase fetches a base that another machine of the user has built or imported. It may return cid.Undef.
func (p *Packer) findOwnBase(ctx context.Context, name string) (cid.Cid, error) {
	ids, err := p.Swarm.OwnBases(ctx, name)
	for _, id := range ids {
		if err := p.EnsurePack(ctx, id); err != nil {
			return cid.Undef, err
		}
		if _, fits := p.archOfBase(ctx, id); fits {
			progress.Note(ctx, KindBase, "using the base %s of your instances", name)
			return id, nil
		}
	}
	return cid.Undef, err
}

// EnsurePack fetches a pack or a base, unless the store already has all of it.
func (p *Packer) EnsurePack(ctx context.Context, id cid.Cid) error {
	if ok, err := p.Store.Complete(ctx, id); err != nil || ok {
		return err
	}
	return p.Swarm.FetchPack(ctx, id)
}

// ErrBuildableBase means that the default base is nowhere to be found, and that BuildBase could make it here.
var ErrBuildableBase = errors.New("the default base is missing")

// explainMissingBase turns ferr, the error of fetching a base, into advice on how to get the base.
// missing says why the release does not have it either, and may be nil.
func (p *Packer) explainMissingBase(from string, ferr, missing error) error {
	if refused := (*p2p.RefusedError)(nil); errors.As(ferr, &refused) { // building the base would not help
		return fmt.Errorf("base %s is not on this machine: %w", from, ferr)
	}
	why, hints, _ := p.Swarm.Explain(ferr)
	e := usererr.Errorf(api.ExitNotFound, "base %q is not on this machine, and could not be fetched: %s", from, why).
		Hint("%s", buildBaseHint(from)).
		Hint(importBaseHint).
		Hint("or fetch it from a peer that has it: add --peer to {form base import %s}", from)
	if from == formfile.BaseFor(formfile.DefaultFrom, runtime.GOARCH) && runtime.GOOS == "linux" {
		e.Err = ErrBuildableBase
	}
	if release, ok := errors.AsType[*usererr.Error](missing); ok && p.Release != nil && len(p.Release.Sums) > 0 {
		e.Text += "; " + release.Text
		e.Hints = slices.Concat(release.Hints, e.Hints)
	}
	if !errors.As(ferr, new(*swarm.UnreachableError)) {
		for _, h := range hints {
			if !h.Names("base build") && !h.Equal(advice.Textf(importBaseHint)) { // both are given above
				e.Hints = append(e.Hints, h)
			}
		}
	}
	return e
}

// FetchBase looks a name up among the swarm's publishers and fetches the base.
func (p *Packer) FetchBase(ctx context.Context, name string) (cid.Cid, error) {
	return p.fetchBaseAs(ctx, name, name, func(cid.Cid) error { return nil })
}

// fetchBaseAs is FetchBase, but gives the base a local name of its own, and only if check accepts it.
func (p *Packer) fetchBaseAs(ctx context.Context, name, local string, check func(cid.Cid) error) (id cid.Cid, err error) {
	b, err := p.resolveBase(ctx, name)
	if err != nil {
		return cid.Undef, err
	}
	if id, err = cid.Decode(b.CID); err != nil {
		return cid.Undef, fmt.Errorf("base %s: %w", name, err)
	}
	if err := p.Swarm.FetchPack(ctx, id); err != nil {
		return cid.Undef, err
	}
	if _, err := p.Store.Base(ctx, id); err != nil {
		return cid.Undef, fmt.Errorf("base %s: %w", name, err)
	}
	if err := check(id); err != nil {
		return cid.Undef, err
	}
	return id, p.Store.SetName(local, id, b.Publisher[:])
}

// resolveBase returns the base that a trusted publisher offers under name.
func (p *Packer) resolveBase(ctx context.Context, name string) (api.Base, error) {
	all, err := p.Swarm.Bases(ctx)
	if err != nil {
		return api.Base{}, err
	}
	named := lists.Filter(all, func(b api.Base) bool { return b.Name == name })
	if at := slices.IndexFunc(named, func(b api.Base) bool { return b.Trusted }); at >= 0 {
		return named[at], nil
	}
	if len(named) > 0 {
		return api.Base{}, usererr.Errorf(api.ExitNotAllowed, "base %s is published by %s, which is not a trusted publisher", name, named[0].Publisher).
			Hint("to trust that key: {form base import %s --trust %s}", name, named[0].Publisher).
			Hint("or pass the swarm's ticket, which lists its publishers, with --ticket")
	}
	e := usererr.Errorf(api.ExitNotFound, "the swarm publishes no base %q", name)
	if near := spell.Nearest(name, lists.Map(all, func(b api.Base) string { return b.Name })); near != "" {
		e.Hint("did you mean %s?", near)
	}
	return api.Base{}, e.Hint("%s", buildBaseHint(name)).Hint(importBaseHint)
}

func buildBaseHint(name string) advice.Text {
	if parent, ok := strings.CutSuffix(name, ConfidentialSuffix); ok {
		return advice.Textf("to build it: {form base build --name %s --confidential}", parent)
	}
	if plain, ok := strings.CutSuffix(name, "-arm64"); ok {
		return advice.Textf("to build it: {form base build --name %s --platform linux/arm64}", plain)
	}
	return advice.Textf("to build it: {form base build --name %s}", name)
}

const importBaseHint = "or, if you have it as a .car file: {form base import FILE}"

// releasedBases are the bases in a release, by name.
var releasedBases = map[string]download.Item{
	formfile.DefaultFrom:                      download.Base,
	formfile.DefaultFrom + ConfidentialSuffix: download.ConfidentialBase,
	debian13:          download.Base13,
	formfile.Debian13: download.Base13,

	formfile.BaseFor(formfile.DefaultFrom, "arm64"): download.Base.For("arm64"),
	formfile.BaseFor(debian13, "arm64"):             download.Base13.For("arm64"),
	formfile.BaseFor(formfile.Debian13, "arm64"):    download.Base13.For("arm64"),
}

// ImportReleasedBase puts a base of form's own release into the store, and gives it its name. If the
// release has no such base, or there is no release, the error wraps download.ErrMissing.
func (p *Packer) ImportReleasedBase(ctx context.Context, name string) (cid.Cid, error) {
	return p.importReleasedBaseIf(ctx, name, func(cid.Cid) error { return nil })
}

// importReleasedBaseIf is ImportReleasedBase, but gives the base its name only if check accepts it.
func (p *Packer) importReleasedBaseIf(ctx context.Context, name string, check func(cid.Cid) error) (cid.Cid, error) {
	id, err := p.importReleasedFile(ctx, name)
	if err == nil {
		err = check(id)
	}
	if err != nil {
		return cid.Undef, err
	}
	progress.Note(ctx, KindBase, "took base %s (%s) from the release of form", name, phrase.ShortCID(id.String()))
	return id, p.Store.SetName(name, id, nil)
}

func (p *Packer) importReleasedFile(ctx context.Context, name string) (cid.Cid, error) {
	item, ok := releasedBases[name]
	if !ok || p.Release == nil {
		e := usererr.Errorf(api.ExitNotFound, "the release of form has no base %q", name).
			Hint("a release has %s", strings.Join(slices.Sorted(maps.Keys(releasedBases)), ", "))
		e.Err = download.ErrMissing
		return cid.Undef, e
	}
	file, err := p.Release.Fetch(ctx, item)
	if err != nil {
		return cid.Undef, err
	}
	f, err := os.Open(file.Path)
	if err != nil {
		return cid.Undef, err
	}
	defer f.Close()
	task := progress.Start(ctx, KindBase, "importing base "+name)
	defer task.Done()
	id, err := p.Store.Import(ctx, f)
	if err == nil {
		_, err = p.Store.Base(ctx, id)
	}
	if err != nil {
		return cid.Undef, fmt.Errorf("import %s: %w", file.Path, err)
	}
	return id, nil
}
