package packer

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/internal/owner/download"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/phrase"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store/formfile"
)

// releasedBases are the bases in a release, by name.
var releasedBases = map[string]download.Item{
	formfile.DefaultFrom:                      download.Base,
	formfile.DefaultFrom + ConfidentialSuffix: download.ConfidentialBase,
}

// ImportReleasedBase puts a base of form's own release into the store, and gives it its name. If the
// release has no such base, or there is no release, the error wraps download.ErrMissing.
func (p *Packer) ImportReleasedBase(ctx context.Context, name string) (cid.Cid, error) {
	return p.importReleasedBaseIf(ctx, name, func(cid.Cid) error { return nil })
}

// importReleasedBaseIf is ImportReleasedBase, but gives the base its name only if check accepts it.
func (p *Packer) importReleasedBaseIf(ctx context.Context, name string, check func(cid.Cid) error) (cid.Cid, error) {
	item, ok := releasedBases[name]
	if !ok || p.Release == nil {
		e := usererr.Errorf(api.ExitNotFound, "the release of form has no base %q", name).
			Hint("a release has %s", strings.Join(slices.Sorted(maps.Keys(releasedBases)), " and "))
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
	if err := check(id); err != nil {
		return cid.Undef, err
	}
	task.Done()
	progress.Note(ctx, KindBase, "took base %s (%s) from the release of form", name, phrase.ShortCID(id.String()))
	return id, p.Store.SetName(name, id, nil)
}
