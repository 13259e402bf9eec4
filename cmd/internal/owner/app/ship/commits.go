package ship

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// hasLayersOf reports whether a pack is made of another's layers, and perhaps more on top.
func hasLayersOf(pack, other *rootnode.Root) bool {
	more := len(pack.Layers) - len(other.Layers)
	return more >= 0 && store.SameFiles(pack.Layers[more:], other.Layers)
}

// parentOf returns the pack that a commit was made from, or nil. A parent has fewer layers, so a
// chain of them ends.
func parentOf(ctx context.Context, c *client.Client, s *store.Store, commit *rootnode.Root) *rootnode.Root {
	if commit.Parent == nil {
		return nil
	}
	if parent := c.FindRoot(ctx, s, commit.Parent.String()); parent != nil && len(parent.Layers) < len(commit.Layers) {
		return parent
	}
	return nil
}

// checkCommits refuses a release that lacks commits of the one in use, unless the owner gives them up. Only the
// disk that was committed has those files too.
func (pl *planner) checkCommits(ctx context.Context) error {
	p := pl.plan
	inUse := pl.serving.ReplacedBy(p.Before, p.Pack.String())
	if p.IsNew() || inUse.Pack == p.Pack.String() || pl.request.swap != nil {
		return nil
	}
	present := pl.c.FindRoot(ctx, pl.store, inUse.Pack)
	lost := describeLostCommits(ctx, pl.c, pl.store, inUse.Name, present, p.Root)
	if lost == "" {
		return ctx.Err()
	}
	if !pl.request.givesUpCommits(present, p.Root) {
		return usererr.Errorf(api.ExitFailed, "this release would discard %s, because the new pack lacks those changes; nothing was changed", lost).
			Hint("to see them: {form pack history %s}", inUse.Name).
			Hint("once the source has all of them that you need, add --drop-commits")
	}
	progress.Note(ctx, client.KindCommit, "this release discards %s; a disk that was committed keeps its own files\n"+
		"hint: to run the committed pack again: {form update %s %s}", lost, inUse.Name, inUse.Pack)
	return nil
}

// givesUpCommits reports whether the owner has asked for a release without the commits of present. One way is to name
// a pack of the instance's history: another commit, or the pack below them.
func (r Request) givesUpCommits(present, next *rootnode.Root) bool {
	isNamed := r.Draft.Root == nil && r.BuildsOn == nil
	return r.DropCommits || r.NewDisk || r.isRollback() || isNamed && (next.Parent != nil || hasLayersOf(present, next))
}

// describeLostCommits names the commits of an instance's present pack, which may be nil, that the next one lacks. It
// returns "" if there are none.
func describeLostCommits(ctx context.Context, c *client.Client, s *store.Store, name string, present, next *rootnode.Root) string {
	var messages []string
	n := 0
	for at := present; at != nil && at.Parent != nil && !hasLayersOf(next, at); at = parentOf(ctx, c, s, at) {
		n++
		if at.Message != "" {
			messages = append(messages, fmt.Sprintf("%.80q", at.Message))
		}
	}
	if n == 0 {
		return ""
	}
	text := phrase.Count(n, "commit") + " of " + name
	if len(messages) > 0 {
		text += " (" + strings.Join(messages, ", ") + ")"
	}
	return text
}

// warnNoPrivateFiles warns if a committed pack goes to an instance that lacks the commit's secrets.
func warnNoPrivateFiles(ctx context.Context, name string, p *Plan) {
	first := storerun.PrivateSecret(p.Root.Run.PrivateFiles, 0)
	if p.Root.Run.PrivateFiles != "" && !slices.ContainsFunc(p.had, func(s crdt.Secret) bool { return s.Name == first }) &&
		!slices.ContainsFunc(p.request.Secrets, func(s edit.Secret) bool { return s.Name == first }) {
		progress.Warn(ctx, client.KindCommit, "%s runs without the keys and .env files that the commit kept out of this pack, because it lacks their secret %s",
			name, first)
	}
}

// KeepCommits returns the pack to ship instead of next, so that an instance keeps its commits if
// they were made on the files of next. That is the present pack, or its files with the settings of
// next. In all other cases, and with drops, it returns next, with the base of chooseBase.
func KeepCommits(ctx context.Context, c *client.Client, s *store.Store, old appspec.Spec, present *rootnode.Root, next cid.Cid, drops bool) (cid.Cid, error) {
	if present == nil || old.ID == "" {
		return next, nil
	}
	root, err := s.Pack(ctx, next)
	if err != nil {
		return next, err
	}
	d, err := keepKernel(ctx, c, s, old.ID, packer.Draft{ID: next, Root: root})
	if next, root = d.ID, d.Root; err != nil || drops || present.Parent == nil || !hasLayersOf(present, root) {
		return next, err
	}
	released := present
	for released != nil && len(released.Layers) > len(root.Layers) {
		released = parentOf(ctx, c, s, released)
	}
	if released == nil || !store.SameFiles(released.Layers, root.Layers) {
		return next, ctx.Err()
	}
	kept := *root
	kept.Layers, kept.Parent, kept.Message, kept.Source = present.Layers, present.Parent, present.Message, nil
	kept.Run.OwnHostname, kept.Run.PrivateFiles, kept.Run.Hosts = present.Run.OwnHostname, present.Run.PrivateFiles, present.Run.Hosts
	if released.Run.OwnHostname != root.Run.OwnHostname { // the file has changed it
		kept.Run.OwnHostname = root.Run.OwnHostname
	}
	id := cid.MustParse(old.Pack) // present was read by this name
	if !slices.Equal(released.Run.Hosts, root.Run.Hosts) {
		byHand := slices.DeleteFunc(slices.Clone(present.Run.Hosts), func(h storerun.Host) bool {
			return slices.Contains(released.Run.Hosts, h) || slices.Contains(root.Run.Hosts, h)
		})
		kept.Run.Hosts = slices.Concat(root.Run.Hosts, byHand)
	}
	if kept.Base != present.Base || !reflect.DeepEqual(kept.Run, present.Run) {
		if _, err := packs.Ensure(ctx, c, s, id); err != nil {
			return next, fmt.Errorf("get the commits of %s: %w", old.Name, err)
		}
		if id, err = packs.NewPacker(c, s).Sign(ctx, kept); err != nil {
			return next, err
		}
	}
	progress.Note(ctx, client.KindCommit, "%s keeps what was committed, because its image and files are unchanged\nhint: to discard that, add --drop-commits",
		old.Name)
	return id, nil
}
