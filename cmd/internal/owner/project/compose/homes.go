package compose

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

const (
	// poolVolume has a folder for each home that cannot be a volume at its own path, such as a file.
	poolVolume = copiesDir + "/data"
	// retiredLabel followed by a path marks a volume without a name that is no longer mounted, but has data. The value
	// is where it was mounted, if that differs.
	retiredLabel = "formation.retired:"
	// maxOwnVolumes leaves room for poolVolume and for the volumes of the image.
	maxOwnVolumes = run.MaxVolumes - 4
)

// home is the place in a volume that has the data of a local path or a named volume. Mounts of that
// source, and of paths inside or around it, all show the home.
//
// Data never moves, and is known by its name. A release inherits every home that one of its mounts
// reaches, and records the others, so that no other name gets their places.
type home struct {
	run.Place
	name, source string // as in sourceMount
	target       string // at which it was first mounted
	file         bool
	size         uint64 // 0: the default
	carry        []run.Carry
	at           key

	isDormant          bool   // the pack of a single service only records it
	movedFrom, movedTo string // set if the file now mounts it at another path
}

func (h *home) isAnonymous() bool { return h.name == "" || strings.HasPrefix(h.name, "@") }

// takesName reports whether a home becomes that of a mount which has a new name, and the home's former path. Data without
// a name gets that name. Local data follows a folder that was renamed, or that this machine has in another parent.
func (h *home) takesName(m sourceMount) bool {
	switch {
	case h.file != m.file || !m.local && h.Sub != "":
		return false
	case h.isAnonymous():
		return true
	case h.isDormant || !m.local || !isLocalName(h.name):
		return false
	}
	_, err := os.Lstat(h.source)
	return errors.Is(err, fs.ErrNotExist) && !m.missing || filepath.IsAbs(h.name) && filepath.IsAbs(m.name) && filepath.Base(h.name) == filepath.Base(m.name)
}

// placeByName returns the place for a home that cannot have a volume at its own path.
func placeByName(name string, isTaken func(run.Place) bool) run.Place {
	p := run.Place{Volume: path.Join(copiesDir, "volume-"+hashPath(name))}
	for isTaken(p) { // a renamed home has that place
		p.Volume += "+"
	}
	return p
}

func hasPlace(homes []*home, p run.Place) bool {
	return slices.ContainsFunc(homes, func(h *home) bool { return h.Place == p })
}

func (h *home) contains(source string) bool {
	return source == h.source || !h.file && isWithin(source, h.source)
}

// placeOf returns the place of a source that the home contains.
func (h *home) placeOf(source string) run.Place {
	rest := source[len(h.source):]
	if h.file {
		rest = path.Base(h.target)
	}
	return run.Place{Volume: h.Volume, Sub: strings.TrimPrefix(path.Join("/", h.Sub, rest), "/")}
}

// listHomes returns the homes of a pack of any version, without their sources. A volume that is
// anonymous, or the image's, is a home without a name.
func listHomes(cfg rootnode.RunConfig) (homes []*home) {
	if len(cfg.Services) > 0 {
		return listRecordedHomes(cfg)
	}
	for _, v := range cfg.Volumes {
		h := &home{Volume: v.Path, target: v.Path}
		if at := slices.IndexFunc(cfg.Labels, func(l rootnode.EnvVar) bool { return l.Key == volumeLabel+v.Path }); at >= 0 {
			h.name = cfg.Labels[at].Value
		}
		if targets := h.listTargets(cfg); isWithin(v.Path, copiesDir) && len(targets) > 0 {
			h.target = targets[0]
		}
		if v.Path != poolVolume && v.Path != anchorVolume {
			homes = append(homes, h)
		}
	}
	for _, s := range cfg.Data.Seeds {
		homes = slices.DeleteFunc(homes, func(h *home) bool { return h.Place == s.Place })
		homes = append(homes, &home{Place: s.Place, name: s.Name, target: s.Target, file: s.File, carry: s.Carry})
	}
	return homes
}

// listKnownHomes is listHomes with the homes that no mount reaches.
func listKnownHomes(cfg rootnode.RunConfig) []*home {
	homes := listHomes(cfg)
	if len(cfg.Services) == 0 {
		homes = append(homes, listRecordedHomes(cfg)...)
	}
	for _, l := range cfg.Labels {
		if volume, ok := strings.CutPrefix(l.Key, retiredLabel); ok {
			homes = append(homes, &home{Volume: volume, target: cmp.Or(l.Value, volume)})
		}
	}
	return homes
}

// findHome returns the innermost home that contains a source, or nil.
func (s *Service) findHome(source string) (found *home) {
	for _, h := range s.homes {
		if h.contains(source) && (found == nil || len(h.source) > len(found.source)) {
			found = h
		}
	}
	return found
}

// chooseHomes gives each named volume and each writable local path a home.
func (t *translator) chooseHomes(s *Service) {
	mounts := slices.DeleteFunc(slices.Clone(s.sourceMounts), func(m sourceMount) bool { return m.memory })
	rank := func(m sourceMount) int { // outer ones first, and then writable ones
		if m.readOnly {
			return 2*len(m.source) + 1
		}
		return 2 * len(m.source)
	}
	slices.SortStableFunc(mounts, func(a, b sourceMount) int { return rank(a) - rank(b) })
	old := t.previous[s.Instance]
	left := listKnownHomes(old)
	left = slices.DeleteFunc(left, func(h *home) bool { return t.inheritHome(s, h, mounts) })
	for _, m := range mounts {
		h := s.findHome(m.source)
		isCopy := m.local && m.readOnly
		earlier := slices.IndexFunc(left, func(o *home) bool { return o.target == m.target && o.takesName(m) })
		copied := slices.IndexFunc(old.Mounts, func(o run.Mount) bool { return m.local && o.Kind == run.MountCopy && !o.ReadOnly && o.Path == m.target })
		switch {
		case h != nil && h.source == m.source:
		case earlier >= 0 && !isCopy:
			h = left[earlier]
			h.name, h.source, h.at = m.name, m.source, m.at
			s.homes, left = append(s.homes, h), slices.Delete(left, earlier, earlier+1)
		case copied >= 0 || h == nil && !isCopy:
			h = t.addHome(s, m, left)
		}
		if h != nil && copied >= 0 {
			h.carry = append(h.carry, run.Carry{From: old.Mounts[copied].Source})
		}
		if h != nil && h.source == m.source {
			h.size = max(h.size, m.size)
		}
	}
	for _, h := range left {
		if h.name == "" && h.Sub == "" {
			s.earlierVolumes = append(s.earlierVolumes, h)
		}
	}
	slices.SortFunc(s.earlierVolumes, func(a, b *home) int { return cmp.Compare(a.Volume, b.Volume) })
	slices.SortFunc(s.homes, func(a, b *home) int { return cmp.Compare(a.OnDisk(), b.OnDisk()) })
}

// inheritHome keeps a home of the previous release if a mount reaches it.
func (t *translator) inheritHome(s *Service, h *home, mounts []sourceMount) bool {
	if h.name == "" {
		return false
	}
	h.source = t.resolveName(h.name)
	if other := s.findHome(h.source); other != nil && other.source == h.source { // a new link joins them
		return false
	}
	var same []sourceMount
	for _, m := range mounts {
		differs := !m.missing && m.file != h.file
		switch {
		case m.source != h.source:
			if h.contains(m.source) && !(m.file && m.readOnly) || isWithin(h.source, m.source) {
				h.at = m.at
			}
		case differs && h.isDormant:
			return false
		case differs && !m.readOnly:
			t.addFinding(Refusal, m.at,
				"%s was a %s when the service wrote its data, and is a %s now; change it back, or run form up once without this mount to leave that data behind",
				m.name, describeKind(h.file), describeKind(m.file))
			fallthrough
		case !differs:
			same = append(same, m)
		}
	}
	if len(same) > 0 {
		h.at = same[0].at
		before := h.listTargets(t.previous[s.Instance])
		stays := slices.ContainsFunc(same, func(m sourceMount) bool { return m.target == h.target || slices.Contains(before, m.target) })
		isReplaced := slices.ContainsFunc(mounts, func(m sourceMount) bool { return slices.Contains(before, m.target) && !isWithin(h.source, m.source) })
		if len(before) > 0 && !stays && !isReplaced {
			h.movedFrom, h.movedTo = before[0], same[0].target
		}
	}
	if h.at != nil {
		s.homes = append(s.homes, h)
	}
	return h.at != nil
}

func describeKind(file bool) string {
	if file {
		return "file"
	}
	return "folder"
}

// listTargets returns the paths at which a pack mounts the whole home.
func (h *home) listTargets(cfg rootnode.RunConfig) (targets []string) {
	isDeclared := slices.ContainsFunc(cfg.Volumes, func(v run.Volume) bool { return v.Path == h.Volume })
	if h.Sub == "" && isDeclared && !slices.Contains(cfg.Data.Hidden, h.Volume) {
		targets = append(targets, h.Volume)
	}
	for _, v := range cfg.Data.Views {
		if v.Place == h.placeOf(h.source) {
			targets = append(targets, v.Path)
		}
	}
	return targets
}

// addHome creates a home: a volume at the mount's path if possible, and else another volume or a folder of poolVolume.
// left are the homes of the previous release that have no mount so far.
func (t *translator) addHome(s *Service, m sourceMount, left []*home) *home {
	h := &home{Volume: m.target, name: m.name, source: m.source, target: m.target, file: m.file, at: m.at}
	isTaken := func(p run.Place) bool { return hasPlace(s.homes, p) || hasPlace(left, p) }
	count := len(s.Volumes) + lists.Count(s.homes, func(o *home) bool { return o.Sub == "" })
	own := run.Settings{Volumes: []run.Volume{{Path: m.target, Bytes: run.MinVolumeBytes}}}
	switch {
	case !m.local && !t.checkSettings(m.at, own):
		return nil
	case !m.local && isTaken(h.Place):
		h.Place = placeByName(m.name, isTaken)
	case m.local && (m.file || isTaken(h.Place) || count >= maxOwnVolumes || own.Check() != nil):
		h.Place = run.Place{Volume: poolVolume, Sub: describeKind(m.file) + "-" + hashPath(m.target)}
		for isTaken(h.Place) {
			h.Sub += "+"
		}
	}
	s.homes = append(s.homes, h)
	return h
}

// addHomeVolumes declares the volumes of the homes. All share one disk, so only the first volume
// for local paths needs the default size.
func (t *translator) addHomeVolumes(s *Service) {
	old := t.previous[s.Instance]
	first := uint64(formfile.DefaultVolumeBytes)
	if slices.ContainsFunc(old.Mounts, func(m run.Mount) bool { return m.Kind == run.MountCopy && !m.ReadOnly }) {
		first = max(first, old.DiskBytes) // it takes the data from that disk
	}
	findSize := func(target string) uint64 {
		if at := slices.IndexFunc(old.Volumes, func(v run.Volume) bool { return v.Path == target }); at >= 0 {
			return old.Volumes[at].Bytes
		}
		return 0
	}
	hasFirst := slices.ContainsFunc(s.homes, func(h *home) bool { return isLocalName(h.name) && findSize(h.Volume) >= first })
	chooseSize := func(target string, asked uint64) uint64 {
		size := max(asked, findSize(target), run.MinVolumeBytes)
		if !hasFirst && asked == 0 {
			size, hasFirst = max(size, first), true
		}
		return size
	}
	var pooled []*home
	for _, h := range s.homes {
		switch {
		case h.Sub != "":
			pooled = append(pooled, h)
		case isLocalName(h.name):
			s.Volumes = append(s.Volumes, Volume{run.Volume{Path: h.Volume, Bytes: chooseSize(h.Volume, h.size)}, h.name})
		default:
			s.Volumes = append(s.Volumes, Volume{run.Volume{Path: h.Volume, Bytes: cmp.Or(h.size, findSize(h.Volume), formfile.DefaultVolumeBytes)}, h.name})
		}
	}
	if len(pooled) == 0 {
		return
	}
	asked := lists.Sum(pooled, func(h *home) uint64 { return h.size })
	hasFirst = hasFirst || len(s.Volumes) > 0 && !slices.ContainsFunc(pooled, func(h *home) bool { return !h.file })
	s.Volumes = append(s.Volumes, Volume{Path: poolVolume, Bytes: chooseSize(poolVolume, asked)})
}
