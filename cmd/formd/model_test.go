package main_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
)

// This file, model_effects_test.go and model_facts_test.go are the model: the state of the apps, what each verb must do
// to it, and what users must then see. The model knows no node, spec or kit, so no result can
// depend on the machine that ran a command. Every value is the number of the command that set it; 0 means none.

// The apps. form ship makes web and blog, form clone makes twin, and form up makes shop, wiki and proxy. The blog
// and the wiki declare nothing, and write their rows to their disks. The blog reads its secret as a variable. The proxy
// is a service without data of its own, whose instance changes with its compose file.
const web, blog, twin, shop, wiki, proxy = "web", "blog", "twin", "shop-app", "wiki-app", "notes-proxy"

var appNames = []string{web, blog, twin, shop, wiki, proxy}

// isProject reports whether an app is the only service of its project.
func isProject(name string) bool { return name == shop || name == wiki }

func declaresNothing(name string) bool { return name == blog || name == wiki }

// release is what a way back returns.
type release struct {
	files, variable, secret int
	job, domain             int     // of the Formfile or compose file
	uploads                 numbers // that its pack brings to the volume
	kernel                  int
	isBroken                bool
	lasting
	// usesSpare means that the shop mounts its spare volume in place of the usual one.
	usesSpare bool
}

// lasting is what a release passes on to the later ones.
type lasting struct {
	addsVolume   bool // by a flag, or the shop's spare one
	givesUpIndex bool // by --ephemeral=PATH
}

func (r *release) usePackOf(o release) { r.files, r.job, r.lasting = o.files, o.job, o.lasting }

// policy is what commands add to an app. Going back never changes it.
type policy struct {
	password, job, domain   int
	hosts, copies, schedule int
	egress                  numbers // the allowed names; 0 allows all
	isIsolated, isPrivate   bool
	network                 int
	sleep                   int // the seconds beyond nine
}

// narrow adds the fence of another policy.
func (p *policy) narrow(o policy) {
	p.egress, p.isIsolated = cmp.Or(p.egress&o.egress, p.egress, o.egress), p.isIsolated || o.isIsolated
}

// data is the content of the volume, or of the disk if the app declares nothing.
type data struct {
	rows, spareRows numbers // the app writes one after each step
	uploads         numbers
}

// numbers is a set with one bit for each number.
type numbers uint64

const maxNumber = 63

func (s numbers) String() string {
	var list []int
	for n := range maxNumber + 1 {
		if s&(1<<n) != 0 {
			list = append(list, n)
		}
	}
	return fmt.Sprint(list)
}

type app struct {
	birth  int // tells it from earlier apps of its name
	serves release
	failed release // the nodes have undone it, and the next ship or update builds on it
	policy
	data
	earlier    []release // those that have served, oldest first
	checkpoint *app
	// replaced is the app before its last ship, while its node has the checkpoint of that release.
	replaced   *app
	jobsPaused bool
	// hasDetour means that a release had another disk, name or origin. earlier has only the releases since.
	hasDetour bool
	// hasJoined means that the proxy has shared a VM. That VM keeps the password, so a second join may be refused.
	hasJoined bool
}

func (a app) exists() bool   { return a.serves.files != 0 }
func (a app) isUndone() bool { return a.failed.files != 0 }

func (a *app) mountedRows() *numbers {
	if a.serves.usesSpare {
		return &a.spareRows
	}
	return &a.rows
}

// mountsAllOf is false if a restore must be refused, because the app would not see a volume that returns.
func (a app) mountsAllOf(saved app) bool { return a.serves.addsVolume || !saved.serves.addsVolume }

// world has the apps by name. No verb changes a slice or a pointer's target in place.
type world struct {
	apps, deleted, backups map[string]app
	certificates           map[string]int // of the added domains; they outlive an app
}

func newWorld() world {
	return world{map[string]app{}, map[string]app{}, map[string]app{}, map[string]int{}}
}

// after returns the world after a command that is done.
func (w world) after(c command) world {
	w = world{maps.Clone(w.apps), maps.Clone(w.deleted), maps.Clone(w.backups), maps.Clone(w.certificates)}
	if effect := verbs[c.verb].effect; effect != nil && !c.isForbidden() {
		a := w.apps[c.app]
		isNew := !a.exists()
		effect(w, &a, c)
		a.uploads |= a.serves.uploads
		former := w.deleted[c.app]
		if isNew && a.exists() { // a deletion does not end the protection of a name
			a.birth, a.password, a.hosts = c.n, cmp.Or(a.password, former.password), cmp.Or(a.hosts, former.hosts)
			a.narrow(former.policy)
			a.isPrivate = a.isPrivate || former.isPrivate
			if c.app == wiki && c.verb == "up" { // a service without volumes gets its settings back
				a.copies = former.copies
			}
		}
		w.apps[c.app] = a
	}
	return w
}

// withRow returns the world after each app has written a row.
func (w world) withRow(row int) world {
	for name, a := range w.apps {
		if a.exists() {
			w = w.with(name, func(a *app) { *a.mountedRows() |= 1 << row })
		}
	}
	return w
}

// with returns a world in which one app differs.
func (w world) with(name string, change func(*app)) world {
	a := w.apps[name]
	change(&a)
	w.apps = maps.Clone(w.apps)
	w.apps[name] = a
	return w
}

// release lets the next release serve, unless it is broken.
func (a *app) release(edit func(*release)) {
	next := cmp.Or(a.failed, a.serves)
	edit(&next)
	if next.isBroken {
		a.failed = next
		return
	}
	before := *a
	if a.exists() && next != a.serves {
		a.earlier, a.replaced = append(slices.Clip(a.earlier), a.serves), nil
		if next.files != a.serves.files && !a.isUndone() {
			a.replaced = &before
		}
	}
	a.serves, a.failed = next, release{}
}

// revived returns an app as a backup, a clone or a deletion keeps it.
func (a app) revived() app {
	return app{birth: a.birth, serves: a.serves, policy: a.policy, data: a.data, jobsPaused: a.jobsPaused}
}
