package packer

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/spell"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
)

// CheckName fails unless name is empty, or valid for a pack and an instance.
func CheckName(name string) error {
	if name == "" || stmt.IsLabel(name) {
		return nil
	}
	e := usererr.Errorf(api.ExitUsage, "--name: %.80q is not a valid name; use at most 63 lower-case letters, digits and hyphens", name)
	if like := suggestName(name); like != "" {
		e.Hint("--name %s", like)
	}
	return e
}

// NameInFolder returns the NAME in a folder's Formfile, or "" if the folder has no valid one.
func NameInFolder(dir string) string {
	path := filepath.Join(dir, "Formfile")
	if f, err := formfile.Parse(path, peekFile(path, formfile.MaxFileBytes)); err == nil {
		return f.Name
	}
	return ""
}

// suggestName returns a valid name that resembles text, or "".
func suggestName(text string) string {
	if like := strings.Trim(regexp.MustCompile(`[^a-z0-9]+`).ReplaceAllString(strings.ToLower(text), "-"), "-"); stmt.IsLabel(like) {
		return like
	}
	return ""
}

// NameError is the cause of Resolve's error if several packs have the name.
type NameError struct {
	Name    string
	Matches []cid.Cid
}

func (e *NameError) Error() string {
	return fmt.Sprintf("%d packs are named %s", len(e.Matches), e.Name)
}

// Resolve returns the pack that arg names: by its CID, a prefix of its CID, or a unique name.
func Resolve(ctx context.Context, s *store.Store, arg string) (cid.Cid, error) {
	if id, err := cid.Decode(arg); err == nil {
		return id, nil
	}
	list, err := s.List(ctx)
	if err != nil {
		return cid.Undef, err
	}
	found := lists.Filter(list, func(i store.Info) bool { return i.Name == arg || abbreviatesCID(arg, i.CID) })
	switch len(found) {
	case 1:
		return found[0].CID, nil
	case 0:
		e := usererr.Errorf(api.ExitNotFound, "no pack %q on this machine", arg)
		if near := spell.Nearest(arg, lists.Map(list, func(i store.Info) string { return i.Name })); near != "" {
			e.Hint("did you mean %s?", near)
		}
		return cid.Undef, e.Hint("to list the packs and bases: {form pack ls}, {form base ls}")
	}
	var b strings.Builder
	SortNewestFirst(found)
	fmt.Fprintf(&b, "%q matches %d packs, newest first:", arg, len(found))
	for _, i := range found {
		fmt.Fprintf(&b, "\n  %s  %s  %s ago", i.CID, i.Kind, phrase.Age(i.Added))
	}
	e := usererr.Errorf(api.ExitUsage, "%s", b.String()).Hint("use the CID")
	if !slices.ContainsFunc(found, func(i store.Info) bool { return i.Name != arg || i.Kind != "pack" }) {
		e.Err = &NameError{Name: arg, Matches: lists.Map(found, func(i store.Info) cid.Cid { return i.CID })}
	}
	if len(found) > DefaultKeep {
		e.Hint("to keep the newest %d of each name and remove the rest: {form pack prune}", DefaultKeep)
	}
	return cid.Undef, e
}

func abbreviatesCID(arg string, id cid.Cid) bool {
	return len(arg) >= 8 && strings.HasPrefix(id.String(), arg)
}

// DefaultKeep is how many packs of each name form pack prune keeps by default.
const DefaultKeep = 3

// SortNewestFirst sorts packs by the time at which they were added to the store.
func SortNewestFirst(list []store.Info) {
	slices.SortStableFunc(list, func(x, y store.Info) int { return y.Added.Compare(x.Added) })
}

// namesLocalPack reports whether an argument that is not a path means a pack in s.
func namesLocalPack(ctx context.Context, s *store.Store, arg string) (bool, error) {
	if _, err := os.Stat(arg); err == nil || arg == "-" || strings.ContainsAny(arg, "/.:@") {
		return false, nil
	}
	list, err := s.List(ctx)
	if err != nil {
		return false, err
	}
	var names []string
	for _, i := range list {
		names = append(names, i.Name)
		if abbreviatesCID(arg, i.CID) {
			return true, nil
		}
	}
	SortNewestFirst(list)
	if at := slices.IndexFunc(list, func(i store.Info) bool { return i.Kind == "pack" && i.Name == arg }); at >= 0 {
		root, err := s.Pack(ctx, list[at].CID)
		if err != nil {
			return false, err
		}
		// The pack that "form ship nginx" left must not hide the image from the next ship.
		return !looksLikeImage(arg) || root.Parent != nil || Label(root.Run, pulledLabel) != normalReference(arg), nil
	}
	if looksLikeImage(arg) {
		return false, nil
	}
	return false, hintMeanings(usererr.Errorf(api.ExitNotFound, "%q is not a folder, a CID or a local pack", arg), arg, names).
		Hint("to build a pack first, run this in its folder: {form pack build}").Hint("to list the local packs: {form pack ls}")
}
