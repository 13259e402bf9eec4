package written

import (
	"errors"
	"io/fs"
	"path"
	"slices"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/dbfiles"
)

// difference is how an entry of the new pack differs from the previous pack's.
type difference int

const (
	same    difference = iota
	minor              // another owner or mode, or a new folder
	unknown            // the record does not tell
	changed
)

// planner makes a fitting. It only reads the disk.
type planner struct {
	files
	next *fitting
	// seen has the entries of the new pack that the planner has compared. gone has those of the disk that make way.
	seen, gone pathSet
	journals   []string // of the new pack
	errs       []error
}

// plan leaves an entry in place if it cannot judge it.
func plan(f files, pack Pack) (*fitting, error) {
	p := &planner{files: f, seen: make(pathSet, len(f.Covered)), gone: pathSet{}}
	p.next = &fitting{Pack: pack.Name, Layers: pack.layerIDs(), Ephemeral: f.Ephemeral, Carried: f.Carried, Covered: map[string]original{}}
	own, err := readOwnLayers(f.home)
	p.check(err)
	var newLayers []tree
	for _, l := range pack.Layers {
		if l.ID == "" || !slices.Contains(f.Layers, l.ID) && !slices.Contains(own, l.ID) {
			newLayers = append(newLayers, tree(l.Folder))
		}
	}
	p.dropEphemeral()
	p.fitFolder("/", newLayers)
	p.dropLeftovers()
	for _, name := range p.journals {
		p.check(p.fitJournal(name))
	}
	p.fitOwnLayers(pack, own)
	slices.Sort(p.next.Conflicts)
	slices.Sort(p.next.Doubts)
	return p.next, errors.Join(p.errs...)
}

func (p *planner) check(err error) {
	if err != nil {
		p.errs = append(p.errs, err)
	}
}

func (p *planner) setAside(name string) {
	if !p.gone.covers(name) {
		p.gone[name] = true
		p.next.Steps = append(p.next.Steps, step{Action: setAside, Name: name})
	}
}

// makeWay takes away an entry that is no data, with the journals that fit only that entry.
func (p *planner) makeWay(own *entry) error {
	journals, err := own.listJournals()
	if err != nil {
		return err
	}
	for _, e := range append(journals, own) {
		p.setAside(e.name)
	}
	return nil
}

func (p *planner) dropEphemeral() {
	for _, name := range p.Ephemeral {
		own, err := p.upper.findDirectly(name)
		if own != nil {
			err = p.makeWay(own)
		}
		p.check(err)
	}
}

// dropCaches takes away the caches in one folder. Python trusts a compiled file while the size and time of its source
// are unchanged, and all files of a pack have the same time.
func (p *planner) dropCaches(folder string) {
	for _, name := range cacheNames {
		cache, err := p.upper.find(path.Join(folder, name))
		p.check(err)
		if cache != nil && cache.IsDir() {
			p.setAside(cache.name)
		}
	}
	if !slices.Contains(p.Places.folders(), folder) {
		return
	}
	for _, name := range frameworkCaches {
		cache, err := p.upper.findDirectly(path.Join(folder, name))
		p.check(err)
		if cache != nil && cache.IsDir() {
			p.setAside(cache.name)
		}
	}
}

// fitFolder judges a folder that both the disk and the new pack have. It reads the pack's folder only, so many uploads
// cost nothing. newLayers are the layers that may have files in the folder, and that the previous pack lacked.
func (p *planner) fitFolder(folder string, newLayers []tree) {
	p.dropCaches(folder)
	p.check(p.pack.eachIn(folder, func(name string) error {
		if _, isJournal := dbfiles.DatabaseOf(name); isJournal {
			p.journals = append(p.journals, name)
		}
		p.check(p.fitEntry(name, newLayers))
		return nil
	}))
}

func (p *planner) fitEntry(name string, newLayers []tree) error {
	own, err := p.upper.find(name)
	if own == nil || p.gone[name] {
		return err
	}
	theirs, err := p.pack.find(name)
	if theirs == nil {
		return err
	}
	newLayers = filterLayers(newLayers, name)
	if !theirs.IsDir() || !own.isTransparent() {
		return p.fitCover(own, theirs, newLayers)
	}
	was, isKnown := p.Covered[name]
	// The folder gets the owner and mode that the new pack has, unless a program has chosen others.
	if isKnown && own.access() == was.Access && theirs.access() != was.Access {
		p.next.Steps = append(p.next.Steps, step{Action: changeAccess, Name: name, From: was.Access, To: theirs.access()})
	}
	p.renew(theirs, "")
	p.fitFolder(name, newLayers)
	return nil
}

// filterLayers returns the layers that may have an entry at a path.
func filterLayers(layers []tree, name string) (having []tree) {
	for _, layer := range layers {
		if e, err := layer.find(name); e != nil || err != nil {
			having = append(having, layer)
		}
	}
	return having
}

// renew describes an entry of the new pack for record.Covered.
func (p *planner) renew(theirs *entry, digest string) {
	now := theirs.original()
	now.Digest = digest
	if was, isKnown := p.Covered[theirs.name]; isKnown && now != was {
		p.next.Covered[theirs.name] = now
	}
	p.seen[theirs.name] = true
}

// fitCover decides about an entry of the disk that hides one of the new pack.
func (p *planner) fitCover(own, theirs *entry, newLayers []tree) error {
	switch {
	case guestwire.IsWrittenByAgent(own.name):
		return nil
	case isNoise(own.name, own.Mode()):
		p.setAside(own.name)
		return nil
	}
	if follows, err := p.followsDatabase(own.name); follows || err != nil {
		return err
	}
	diff, err := p.compare(own, theirs, newLayers)
	if diff == same || err != nil {
		return err
	}
	mustStay, err := p.mustStay(own)
	switch {
	case err != nil:
		return err
	case diff == unknown && p.isUnrecordedDeletion(own):
		p.next.Doubts = append(p.next.Doubts, own.name)
		return nil
	case !mustStay:
		return p.makeWay(own)
	case diff == minor:
		return nil
	}
	if isSame, err := own.hasContentOf(theirs); isSame || err != nil {
		return err
	}
	if diff == changed {
		p.next.Conflicts = append(p.next.Conflicts, own.name)
	} else {
		p.next.Doubts = append(p.next.Doubts, own.name)
	}
	return nil
}

// isUnrecordedDeletion reports whether a program has deleted the pack's entry since the last record.
func (p *planner) isUnrecordedDeletion(own *entry) bool {
	if own.IsDir() {
		_, isKnown := p.Covered[own.name]
		return !isKnown && !own.isTransparent()
	}
	return own.isWhiteout() && p.StartUp[own.name] == stamp{}
}

// compare returns the greatest difference at an entry of the new pack and below it. own is the disk's entry at that
// path, if it matters.
func (p *planner) compare(own, theirs *entry, newLayers []tree) (diff difference, err error) {
	if !theirs.IsDir() {
		return p.compareFile(own, theirs, len(newLayers) > 0)
	}
	if p.Covered[theirs.name].Access != theirs.access() {
		diff = minor
	}
	p.renew(theirs, "")
	err = p.pack.eachIn(theirs.name, func(name string) error {
		child, err := p.pack.find(name)
		if child == nil {
			return err
		}
		below, err := p.compare(nil, child, filterLayers(newLayers, name))
		diff = max(diff, below)
		return err
	})
	return diff, err
}

// compareFile reads no content of a file that comes from the same layer as before.
func (p *planner) compareFile(own, theirs *entry, isInNewLayer bool) (_ difference, err error) {
	was, isKnown := p.Covered[theirs.name]
	now := theirs.original()
	if now.Digest = was.Digest; isKnown && now == was && !isInNewLayer {
		p.seen[theirs.name] = true
		return same, nil
	}
	now.Digest = ""
	defer func() { p.renew(theirs, now.Digest) }()
	isCopy := false
	if own != nil {
		if isCopy, err = p.isCopy(own); err != nil {
			return 0, err
		}
	}
	if isCopy && !isKnown {
		was, isKnown = own.original(), true
		was.Access = now.Access
	}
	isEqual := false
	switch {
	case !isKnown && p.IsComplete:
		return changed, nil
	case !isKnown:
		return unknown, nil
	case was.Access.Mode.Type() != now.Access.Mode.Type() || was.Size != now.Size:
		return changed, nil
	case was.Digest != "":
		now.Digest, err = theirs.digest()
		isEqual = now.Digest == was.Digest
	case isCopy:
		isEqual, err = own.hasContentOf(theirs)
	default:
		return unknown, nil
	}
	switch {
	case !isEqual:
		return changed, err
	case was.Access != now.Access, isCopy && was.Modified != now.Modified: // with another time, it would seem no copy
		return minor, err
	}
	return same, err
}

// dropLeftovers takes away what stood in for the files that the new pack lacks, and then their empty folders.
func (p *planner) dropLeftovers() {
	var names []string
	for name := range p.Covered { // any order: sorted below
		if !p.seen[name] {
			names, p.next.Covered[name] = append(names, name), original{}
		}
	}
	slices.Sort(names)
	for _, name := range slices.Backward(names) {
		p.check(p.dropLeftover(name))
	}
}

func (p *planner) dropLeftover(name string) error {
	own, err := p.upper.findDirectly(name)
	if own == nil || p.gone.covers(name) || guestwire.IsWrittenByAgent(name) {
		return err
	}
	if theirs, err := p.pack.findDirectly(name); theirs != nil || err != nil {
		return err
	}
	if isWithin(name, p.Carried) && (own.isWhiteout() || own.IsDir() && !own.isTransparent()) {
		return nil
	}
	if own.IsDir() {
		p.dropCaches(name)
		err := p.upper.eachIn(name, func(name string) error {
			if p.gone[name] {
				return nil
			}
			return fs.SkipAll
		})
		if err == nil {
			p.setAside(name)
		}
		return ignore(err, fs.SkipAll)
	}
	if follows, err := p.followsDatabase(name); follows && !own.isWhiteout() || err != nil {
		return err
	}
	if hasData, err := p.hasDataAt(own); hasData || err != nil {
		return err
	}
	return p.makeWay(own)
}

// fitJournal hides a journal of the new pack from a database that stays on the disk.
func (p *planner) fitJournal(name string) error {
	database, _ := dbfiles.DatabaseOf(name)
	if follows, err := p.followsDatabase(name); !follows || p.gone.covers(database) || p.gone.covers(name) || err != nil {
		return err
	}
	own, err := p.upper.find(name)
	if own == nil && err == nil {
		p.next.Steps = append(p.next.Steps, step{Action: hide, Name: name})
	}
	return err
}
