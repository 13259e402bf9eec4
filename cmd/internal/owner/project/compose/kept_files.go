package compose

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/pack/checkout"
	"github.com/formthefog/formation/fogvm/guestwire/seed"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// A release takes the mounted files that this checkout lacks from the pack that serves (decision 44).

// maxKeptNames bounds the names in a finding about files that stay. Removed files are all named.
const maxKeptNames = 5

// keptFiles are the paths that a mount takes from the previous pack.
type keptFiles struct {
	from  checkout.Shipped
	paths []string
}

func (t *translator) openShipped(s storedService, name string) (checkout.Shipped, error) {
	layers, err := t.deployed.FetchLayers(s.instance)
	if err == nil && s.layers != nil {
		layers = lists.Map(s.layers, func(n int) string { return layers[n] })
	}
	return checkout.Shipped{Layers: layers, Path: name}, err
}

// comparison is a mount beside its files in the previous release.
type comparison struct {
	checkout.Difference
	files   keptFiles
	secrets []string // the rest of Kept

	hadSecrets []string
	leftOver   []string // see findLeftOver
}

// compareMount compares a mount with the path source of a stored service, and with its secret files.
// It reports the outcome as findings.
func (t *translator) compareMount(at key, m checkout.Mount, old storedService, source string, secrets []string) (c comparison, err error) {
	c.hadSecrets = secrets
	if source != "" {
		c.files.from, err = t.openShipped(old, source)
		if err != nil && !isWithin(m.Local, t.deployed.Checkout.Pruned...) {
			return c, err
		} else if err != nil {
			t.addFinding(Warning, at, "the files that %s lacks are removed, and cannot be named: %v", showPath(m.Local), err)
		}
	}
	lacking, err := c.files.from.ListLacking(t.ctx, m)
	if err != nil {
		return c, err
	}
	for _, rel := range secrets {
		if !m.Ships(rel) {
			lacking[rel] = checkout.Secret
		}
	}
	if c.Difference, err = t.deployed.Checkout.Compare(t.ctx, m, lacking); err != nil {
		return c, err
	}
	isEmpty := isEmptyFolder(m.Local)
	c.Excluded = slices.DeleteFunc(c.Excluded, func(rel string) bool { // placeholders are shipped beside other files only
		isPlaceholder := isEmpty && slices.Contains(placeholders, rel)
		if isPlaceholder && len(c.Kept) > 0 {
			c.files.paths = append(c.files.paths, rel)
		}
		return isPlaceholder
	})
	for _, rel := range c.Kept {
		if lacking[rel] == checkout.Secret {
			c.secrets = append(c.secrets, rel)
		} else {
			c.files.paths = append(c.files.paths, rel)
		}
	}
	slices.Sort(c.files.paths)
	t.reportDifference(at, m, c.Difference, lacking)
	return c, nil
}

func (t *translator) reportDifference(at key, m checkout.Mount, d checkout.Difference, lacking checkout.Lacking) {
	list := func(paths []string, limit int) string {
		var names []string
		for _, rel := range paths {
			if lacking[rel] != checkout.Folder {
				names = append(names, fmt.Sprintf("%q", path.Join(m.Target, rel)))
			}
		}
		if len(names) > limit {
			return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], ", "), len(names)-limit)
		}
		return strings.Join(names, ", ")
	}
	if names := list(d.Removed, len(d.Removed)); names != "" {
		t.addFinding(Warning, at, "form up removes the files that were deleted from %s: %s", showPath(m.Local), names)
	}
	if names := list(d.Kept, maxKeptNames); names != "" {
		t.addFinding(Note, at, "keeps the files that this checkout lacks: %s; to drop them, add --prune %s", names, showPath(m.Local))
	}
	if names := list(d.Excluded, maxKeptNames); names != "" && !m.IsCopy {
		t.addFinding(Note, at, "these files leave the pack, and stay in the volume: %s", names)
	}
}

func (t *translator) refuseComparison(at key, local string, err error) {
	t.addFinding(Refusal, at, "cannot compare %s with the deployed files: %v; try again, or delete all that this checkout lacks with --prune %[1]s",
		showPath(local), err)
}

func (t *translator) refuseSealedFile(at key, local string) {
	t.addFinding(Refusal, at, "%s is missing, and its stored secret cannot be read; create the file, use the owner's key, or add --prune %[1]s", showPath(local))
}

// completeCopy adds what a read-only mount lacks. It reports whether the mount gets anything.
func (t *translator) completeCopy(s *Service, c fileCopy, local string, found listing) bool {
	if t.deployed.Checkout == nil {
		return false
	}
	m := checkout.Mount{Local: local, Target: c.Target, Files: found.included, Secrets: found.credentials, IsCopy: true}
	t.deployed.Checkout.Add(m)
	if m.Ships(".") {
		return false
	}
	var source string
	var secrets []string
	for _, old := range s.stored.run.Mounts {
		rel, inside := strings.CutPrefix(old.Path, c.Target+"/")
		switch {
		case old.Path == c.Target && old.Kind == run.MountCopy:
			source = old.Source
		case old.Kind != run.MountSecret:
		case old.Path == c.Target:
			secrets = append(secrets, ".")
		case inside && t.options.IsCredential(path.Base(rel)) && !s.isCovered(c.Target, old.Path):
			secrets = append(secrets, rel)
		}
	}
	compared, err := t.compareMount(c.at, m, s.stored, source, secrets)
	if err != nil {
		t.refuseComparison(c.at, local, err)
	}
	for _, rel := range compared.secrets {
		target := path.Join(c.Target, rel)
		if value, ok := s.stored.readSecretAt(target); ok {
			t.addSecret(s, c.at, run.Mount{Path: target, UID: c.UID, GID: c.GID, Mode: c.Mode}, value)
		} else {
			t.refuseSealedFile(c.at, filepath.Join(local, rel))
		}
	}
	if len(compared.Kept) > 0 && !slices.Contains(compared.secrets, ".") {
		s.kept[path.Join(copiesDir, hashPath(c.Target))] = compared.files
	}
	return len(compared.Kept) > 0
}

// isCovered reports whether an entry of the service mounts something at name, inside the mount at outer.
func (s *Service) isCovered(outer, name string) bool {
	targets := s.listTargets()
	for _, ref := range s.config.Secrets {
		targets = append(targets, ref.Target)
	}
	for _, ref := range s.config.Configs {
		targets = append(targets, ref.Target)
	}
	return slices.ContainsFunc(targets, func(other string) bool { return other != outer && isWithin(other, outer) && isWithin(name, other) })
}

// keepCopy mounts the deployed files for a read-only path that is missing or empty, if any stay.
func (t *translator) keepCopy(s *Service, c fileCopy, local string) bool {
	t.out.IsIncomplete, c.Source = true, ""
	isKept := t.completeCopy(s, c, local, newListing())
	if isKept && !s.hasMount(c.Target) {
		t.addCopy(s, c)
	}
	return isKept
}

// keepSecretFile returns the stored value of a compose secret whose file is missing.
func (t *translator) keepSecretFile(s *Service, at key, file, target string) ([]byte, bool) {
	if _, err := os.Stat(file); file == "" || !errors.Is(err, fs.ErrNotExist) {
		return nil, false
	}
	value, ok := s.stored.readSecretAt(target)
	t.out.IsIncomplete = true
	if ok {
		t.addFinding(Note, at, "%s does not exist here, so the secret keeps its stored value", showPath(file))
	}
	return value, ok
}

// findStoredSeed returns the seed of a place in an instance. A home that no release mounts has a missing seed.
func (t *translator) findStoredSeed(instance string, at run.Place) (storedService, run.Seed) {
	for _, name := range sortedKeys(t.stored) {
		for _, old := range t.stored[name].run.Data.Seeds {
			if t.stored[name].instance == instance && old.Place == at {
				return t.stored[name], old
			}
		}
	}
	cfg := t.previous[instance]
	return storedService{}, run.Seed{Missing: slices.ContainsFunc(cfg.Labels, func(l rootnode.EnvVar) bool { return l.Key == retiredLabel+at.Volume }) ||
		slices.ContainsFunc(listRecordedHomes(cfg), func(h *home) bool { return h.Place == at })}
}

// completeSeed adds what a writable mount lacks, and its notes.
func (t *translator) completeSeed(s *Service, at key, f *seedFiles) error {
	if t.deployed.Checkout == nil || f.File && !f.Missing {
		return nil
	}
	stored, old := t.findStoredSeed(s.Instance, f.Place)
	m := checkout.Mount{Local: f.local, Target: f.Target, Files: f.included, Secrets: f.credentials, KeepsAll: f.Missing}
	t.deployed.Checkout.Add(m)
	source, secrets := old.Source, map[string]run.SecretFile{}
	for _, file := range old.Secrets {
		secrets[file.Path] = file
		if f.File {
			secrets = map[string]run.SecretFile{".": file}
		}
	}
	if f.File && source != "" {
		source = path.Join(source, path.Base(f.Target))
	}
	c, err := t.compareMount(at, m, stored, source, sortedKeys(secrets))
	if err != nil {
		return err
	}
	for _, rel := range c.secrets {
		if value, ok := stored.readSecret(secrets[rel].Source, secrets[rel].Parts); ok {
			f.Secrets = append(f.Secrets, secrets[rel])
			t.storeSecret(s, at, secrets[rel].Source, value)
		} else {
			t.refuseSealedFile(at, f.localPath(rel))
		}
	}
	slices.SortFunc(f.Secrets, func(a, b run.SecretFile) int { return cmp.Compare(a.Path, b.Path) })
	f.kept, f.Missing = c.files, f.Missing && len(c.Kept)+len(c.Removed) == 0
	if f.File || f.Missing {
		return nil
	}
	f.handsOver = (old.Missing || len(c.Excluded) > 0) && !isWithin(f.local, t.deployed.Checkout.Pruned...)
	if c.leftOver, err = t.findLeftOver(at, m, nameSeedFolder(f.Place), t.deployed.Abandoned[s.Instance], c.Difference); err != nil {
		return err
	}
	return t.writeNotes(f, m, c, t.deployed.Packs[s.Instance])
}

// findLeftOver returns the files that the owner has deleted, and that only abandoned releases have shipped. The
// volume may still have them as uploads. It reports them as findings.
func (t *translator) findLeftOver(at key, m checkout.Mount, source string, packs [][]string, decided checkout.Difference) ([]string, error) {
	all := checkout.Lacking{}
	for _, layers := range packs {
		shipped := checkout.Shipped{Layers: layers, Path: source}
		notes, err1 := shipped.ReadNotes(t.ctx)
		lacking, err2 := shipped.ListLacking(t.ctx, m)
		if err := cmp.Or(err1, err2); err != nil {
			return nil, err
		}
		for _, name := range notes.Uploads {
			if rel := string(name); !m.Ships(rel) && filepath.IsLocal(rel) {
				all[rel] = cmp.Or(lacking[rel], checkout.Secret)
			}
		}
	}
	for _, rel := range slices.Concat(decided.Kept, decided.Removed) {
		delete(all, rel)
	}
	d, err := t.deployed.Checkout.Compare(t.ctx, m, all)
	t.reportDifference(at, m, checkout.Difference{Kept: d.Kept, Removed: d.Removed}, all)
	return d.Removed, err
}

// writeNotes continues the notes of the previous seed, so that equal files give an equal pack.
func (t *translator) writeNotes(f *seedFiles, m checkout.Mount, c comparison, previous *rootnode.Root) error {
	old, err := c.files.from.ReadNotes(t.ctx)
	if err != nil {
		return err
	}
	had, err := c.files.from.ListPaths(t.ctx)
	if err != nil {
		return err
	}
	paths := slices.Concat(sortedKeys(m.Files), sortedKeys(m.Secrets), c.files.paths, c.secrets)
	slices.Sort(paths)
	uploads, err := checkout.ListUploads(t.ctx, m, paths, func(rel string) bool { // no rollback leads behind the first release
		_, isOld := had[rel]
		return previous != nil && !isOld && !slices.Contains(c.hadSecrets, rel)
	})
	if err != nil {
		return err
	}
	next, removed := seed.Notes{Handover: old.Handover}, map[string]bool{}
	if f.handsOver {
		next.Handover = fmt.Sprintf("%.8x", sha256.Sum256(fmt.Append(nil, previous.Layers, previous.Run.Labels, old.Handover)))
	}
	for _, name := range old.Uploads {
		uploads[string(name)] = true
	}
	for _, name := range old.Removed { // a stopped replica may have missed that release
		removed[string(name)] = true
	}
	for _, rel := range c.leftOver {
		removed[rel] = true
	}
	for _, rel := range c.Removed {
		if uploads[rel] || next.Handover != "" {
			removed[rel] = true
		}
	}
	for _, rel := range paths {
		delete(removed, rel)
		if uploads[rel] && !slices.Contains(placeholders, rel) {
			next.Uploads = append(next.Uploads, []byte(rel))
		}
	}
	next.Removed = lists.Map(sortedKeys(removed), func(rel string) []byte { return []byte(rel) })
	if len(next.Uploads)+len(next.Removed)+len(next.Handover) > 0 {
		f.notes, err = json.Marshal(next)
	}
	return err
}

// checkPruned fails for a path of Options.Prune that no mount has.
func (t *translator) checkPruned() error {
	for _, given := range t.options.Prune {
		name, err := filepath.Abs(given)
		if err != nil {
			return err
		}
		name = followLinks(name)
		if !slices.ContainsFunc(t.out.Services, func(s *Service) bool {
			return slices.ContainsFunc(s.sourceMounts, func(m sourceMount) bool { return isWithin(name, m.source) || isWithin(m.source, name) })
		}) {
			return fmt.Errorf("--prune: no selected service mounts %s; name a path on this machine, as in --prune ./uploads", given)
		}
	}
	return nil
}

// ExtractKept completes Files with the files from the previous pack, which it writes into the empty folder dir.
func (r *Release) ExtractKept(ctx context.Context, dir string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	all := map[string]keptFiles{}
	maps.Copy(all, r.service.kept)
	for _, f := range r.service.seeds {
		if len(f.kept.paths) > 0 || len(f.included) == 0 {
			all[f.toImageFile().Target] = f.kept
		}
	}
	for n := range r.Files {
		f, name := &r.Files[n], fmt.Sprint(n)
		kept, ok := all[f.Target]
		if !ok {
			continue
		}
		if err := kept.from.Extract(ctx, root, name, kept.paths); err != nil {
			return fmt.Errorf("take the files that this checkout lacks from the previous pack: %w", err)
		}
		if f.Source == "" {
			f.Source, f.Exclude = filepath.Join(dir, name), nil
		} else {
			f.Further = filepath.Join(dir, name)
		}
	}
	return nil
}
