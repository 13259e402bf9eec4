package compose

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/run"
)

// translateData mounts the local paths and named volumes of a service. A read-only local path is a
// copy, unless it is in a home. Everything else shows a home.
func (t *translator) translateData(s *Service) {
	if s.vm != nil {
		t.translateSharedData(s)
		return
	}
	t.chooseHomes(s)
	shown := t.matchHomes(s)
	for _, h := range s.homes {
		t.mountHome(s, h, shown[h])
		if isLocalName(h.name) {
			t.addSeed(s, h, shown[h])
		}
	}
	t.addHomeVolumes(s)
}

// matchHomes returns the mounts that show each home, and copies the others.
func (t *translator) matchHomes(s *Service) map[*home][]sourceMount {
	shown := map[*home][]sourceMount{}
	for _, m := range s.sourceMounts {
		if m.memory {
			continue
		}
		switch h := s.findHome(m.source); {
		case h != nil && (h.source == m.source || !m.file || !m.readOnly):
			if h.source == m.source {
				m.file = h.file
			}
			shown[h] = append(shown[h], m)
		case m.local:
			t.copyMount(s, m)
		}
		for _, h := range s.homes {
			if inner, ok := s.narrowMount(m, h); ok {
				shown[h] = append(shown[h], inner)
			}
		}
	}
	return shown
}

// listTargets returns the paths of the entries under the service's key volumes.
func (s *Service) listTargets() []string {
	return lists.Map(s.config.Volumes, func(v types.ServiceVolumeConfig) string { return path.Join("/", v.Target) })
}

// narrowMount returns the part of a mount that shows a home inside it, unless another mount covers
// that part.
func (s *Service) narrowMount(m sourceMount, h *home) (sourceMount, bool) {
	if h.source == m.source || !isWithin(h.source, m.source) {
		return m, false
	}
	outer := m.target
	m.target, m.source, m.file = outer+h.source[len(m.source):], h.source, h.file
	return m, !slices.ContainsFunc(s.listTargets(), func(other string) bool {
		return other != outer && isWithin(other, outer) && isWithin(m.target, other)
	})
}

// mountHome makes a home visible at the targets of its mounts.
func (t *translator) mountHome(s *Service, h *home, mounts []sourceMount) {
	hidden := h.Sub == ""
	for _, m := range mounts {
		place := h.placeOf(m.source)
		switch {
		case !t.checkTarget(s, m.at, run.Mount{Path: m.target}):
		case place == run.Place{Volume: m.target} && (!m.readOnly || !m.local):
			hidden = false
			if m.readOnly {
				t.addFinding(Note, m.at, "the volume at %s is writable", m.target)
			}
		default:
			s.Views = append(s.Views, run.View{Place: place, Path: m.target, File: m.file, ReadOnly: m.readOnly})
		}
	}
	if hidden {
		s.hidden = append(s.hidden, h.Volume)
	}
}

// seedFiles are the local files of a home that enter the pack.
type seedFiles struct {
	run.Seed
	local string // the path on this machine
	listing
	kept      keptFiles
	notes     []byte // seed.Notes; nil: none
	handsOver bool   // they have a new Handover
}

func (f seedFiles) toImageFile() image.File {
	if len(f.included) == 0 {
		f.local = ""
	}
	if f.File {
		return image.File{Source: f.local, Target: path.Join(f.Source, path.Base(f.Target))}
	}
	return image.File{Source: f.local, Target: f.Source, Exclude: f.excludes}
}

func (f seedFiles) localPath(rel string) string {
	if f.File {
		return f.local
	}
	return filepath.Join(f.local, rel)
}

func nameSeedFolder(at run.Place) string { return path.Join(copiesDir, "seed-"+hashPath(at.OnDisk())) }

// addSeed ships the local files of a home, as far as mounts show them.
func (t *translator) addSeed(s *Service, h *home, mounts []sourceMount) {
	f := seedFiles{Place: h.Place, Name: h.name, Target: h.target, File: h.file, Carry: h.carry, local: h.source, listing: newListing()}
	_, err := os.Stat(h.source)
	f.Missing = errors.Is(err, fs.ErrNotExist)
	for _, m := range mounts {
		if err := t.listMount(cmp.Or(m.of, s), f, m); err != nil {
			t.refuseCopy(m.at, m.source, err)
			return
		}
	}
	level := Warning
	if h.file {
		level = Refusal
	}
	for _, rel := range sortedKeys(f.credentials) {
		if value, ok := t.readCredential(h.at, f.localPath(rel), "", level); ok {
			name := "file." + hashPath(path.Join(h.Volume, h.Sub, rel))
			f.Secrets = append(f.Secrets, run.SecretFile{Path: rel, Source: name, Parts: countParts(value)})
			t.storeSecret(s, h.at, name, value)
		} else if h.file {
			return
		}
	}
	t.out.IsIncomplete = t.out.IsIncomplete || f.Missing && f.File
	if err := t.completeSeed(s, h.at, &f); err != nil {
		t.refuseComparison(h.at, f.local, err)
	}
	if len(f.included)+len(f.kept.paths)+len(f.notes) > 0 {
		f.Source = nameSeedFolder(h.Place)
	}
	switch {
	case len(f.included) > 0:
		t.addFinding(Warning, h.at, "%s %s; what the service writes to %s stays in a volume", showPath(h.source), copiedText, h.target)
	case f.Missing && h.file:
		t.addFinding(Warning, h.at, "%s does not exist, so %s starts as the image's file, or empty, and is kept in a volume", showPath(h.source), h.target)
	default:
		t.addFinding(Note, h.at, "%s is kept in a volume; what the service writes there does not appear in %s", h.target, showPath(h.source))
	}
	s.seeds = append(s.seeds, f)
}

// listMount adds the local files that one mount shows of a home.
func (t *translator) listMount(s *Service, f seedFiles, m sourceMount) error {
	info, err := os.Stat(m.source)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	rel := path.Clean("./" + m.source[len(f.local):])
	switch {
	case f.File && info.IsDir() || rel == "." && !f.File && !info.IsDir():
		return errors.New("it was a " + describeKind(f.File) + " when the service wrote its data")
	case f.File:
		rel = path.Base(f.Target)
	}
	switch {
	case info.IsDir() && isEmptyFolder(m.source): // a database may refuse a folder that has a .gitkeep
		f.includeWithParents(rel)
	case info.IsDir():
		f.includeWithParents(rel)
		return t.scanFolder(s, f.listing, m, rel)
	case t.isCredential(m.source, info, m.outside):
		f.includeWithParents(path.Dir(rel))
		f.credentials[rel] = true
	case !f.included[rel]:
		f.includeWithParents(rel)
		return s.countCopied(m.source, info)
	}
	return nil
}

func (s *Service) collectData() run.Data {
	d := run.Data{Views: s.Views, Hidden: s.hidden, NoCopy: s.settings.Data.NoCopy}
	for _, f := range s.seeds {
		f.Carry = slices.Clone(f.Carry)
		d.Seeds = append(d.Seeds, f.Seed)
	}
	return d
}

// DataPaths returns the paths at which the service's writes are kept, apart from the image's volumes.
func (s *Service) DataPaths() (paths []string) {
	for _, v := range s.Volumes {
		if v.Path != poolVolume && !slices.Contains(s.hidden, v.Path) {
			paths = append(paths, v.Path)
		}
	}
	for _, v := range s.Views {
		if !v.ReadOnly {
			paths = append(paths, v.Path)
		}
	}
	slices.Sort(paths)
	return paths
}
