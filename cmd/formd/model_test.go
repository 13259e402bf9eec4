package main_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
)

// This file is the model: what each verb must do to an app. It knows no node, spec or kit, so no result can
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

// verb is one kind of command.
type verb struct {
	weight int // how often sequences have it
	traits trait
	// fits reports whether the verb makes sense now. nil means that it does if the app exists.
	fits   func(w world, a app, name string) bool
	effect func(w world, a *app, c command) // nil: nothing may change
	run    func(*form) error
}

type trait int

const (
	delegable    trait = 1 << iota // a limited key may do it
	mayNeedOwner                   // a limited key does all of it, or is refused
	concurrent                     // it may run at the same time as another such verb
	repeated                       // if form is killed, the user runs it again, as the manual says
	releases                       // it fails if the nodes undo the release
	event                          // it happens without form
	forProxy                       // it also applies to the proxy
	checksMidway                   // it checks the app between its commands, so form is never killed
	needsOwner                     // its result with a limited key is open
)

func (v verb) is(t trait) bool { return v.traits&t != 0 }

func isFormfile(_ world, _ app, name string) bool { return name == web || name == blog }
func isCompose(_ world, _ app, name string) bool  { return isProject(name) }
func isProxy(_ world, _ app, name string) bool    { return name == proxy }
func isShipped(_ world, a app, name string) bool  { return !isProject(name) && a.exists() }
func isUp(_ world, a app, name string) bool       { return isProject(name) && a.exists() }
func hasCopies(_ world, a app, _ string) bool     { return a.exists() && copiesMode(a.copies) != "off" }

func hasOwnFolder(w world, a app, name string) bool { return isFormfile(w, a, name) && a.exists() }

func isBlogServing(_ world, a app, name string) bool {
	return name == blog && a.exists() && !a.isUndone()
}

func keepProxy(_ world, a *app, _ command) { a.serves.files = 1 }

func releaseAll(_ world, a *app, c command) {
	a.release(func(r *release) {
		*r = release{kernel: a.serves.kernel, lasting: r.lasting, files: c.n, variable: c.n, secret: c.n, job: c.n, domain: c.n}
	})
}

func releaseFiles(_ world, a *app, c command) {
	a.release(func(r *release) { r.files, r.job, r.isBroken = c.n, c.n, false })
}

// releaseAndReturn leaves a release among the earlier ones to which the model does not follow a return.
func releaseAndReturn(_ world, a *app, _ command) {
	a.earlier, a.replaced, a.hasDetour = nil, nil, true
}

// rotateSecret reaches all releases, because no way back returns a value that form secret set has replaced.
func rotateSecret(_ world, a *app, c command) {
	a.serves.secret, a.earlier = c.n, slices.Clone(a.earlier)
	for i := range a.earlier {
		a.earlier[i].secret = c.n
	}
	if a.isUndone() {
		a.failed.secret = c.n
	}
}

func releaseCheckout(_ world, a *app, c command) {
	a.release(func(r *release) {
		*r = release{kernel: a.serves.kernel, lasting: a.serves.lasting, files: c.n, variable: c.n, secret: c.n, job: c.n, domain: c.n}
		if c.app == shop {
			r.uploads = a.serves.uploads | 1<<c.n
		}
		if c.verb == "up-spare-volume" {
			r.addsVolume, r.usesSpare = true, true
		}
	})
}

func releaseFresh(_ world, a *app, c command) {
	a.release(func(r *release) {
		*r = release{kernel: a.serves.kernel, lasting: a.serves.lasting, files: c.n, variable: c.n, secret: a.serves.secret, job: c.n, domain: c.n, uploads: a.serves.uploads}
	})
}

// forgetReplaced is the effect of an event after which any app may be on another node.
func forgetReplaced(w world, a *app, _ command) {
	for name, other := range w.apps {
		other.replaced = nil
		w.apps[name] = other
	}
	a.replaced = nil
}

var verbs = map[string]verb{
	"ship":           {weight: 4, traits: concurrent | releases, fits: isFormfile, run: (*form).ship, effect: releaseAll},
	"ship-files":     {weight: 3, traits: concurrent | releases | delegable, fits: isShipped, run: (*form).shipFiles, effect: releaseFiles},
	"ship-keep-disk": {weight: 1, traits: releases | delegable, fits: isShipped, run: (*form).shipKeepingDisk, effect: releaseFiles},
	"ship-no-wait":   {weight: 1, traits: releases | delegable, fits: isShipped, run: (*form).shipWithoutWaiting, effect: releaseFiles},
	// The first release is ephemeral. The second one stores data, and so gets copies.
	"ship-ephemeral-first": {weight: 2, traits: releases | checksMidway, run: (*form).shipEphemeralFirst,
		fits: func(w world, a app, name string) bool { return isFormfile(w, a, name) && !a.exists() },
		effect: func(w world, a *app, c command) {
			releaseAll(w, a, c)
			a.hasDetour = true
		}},
	"ephemeral-and-back": {weight: 2, traits: checksMidway | delegable, fits: isBlogServing, run: (*form).shipEphemeralAndReturn, effect: releaseAndReturn},
	"new-disk-and-back":  {weight: 1, traits: checksMidway | delegable, fits: isBlogServing, run: (*form).shipNewDiskAndReturn, effect: releaseAndReturn},
	"add-volume": {weight: 3, traits: releases | delegable, run: (*form).addVolume,
		fits: func(_ world, a app, name string) bool { return name == blog && a.exists() && !a.serves.addsVolume },
		effect: func(_ world, a *app, c command) {
			a.release(func(r *release) { r.files, r.job, r.isBroken, r.addsVolume = c.n, c.n, false, true })
		}},
	// The pack has a file in which the blog has stored data. With a limited key or a guest that sleeps, only the new guest checks.
	"refused-conflict": {weight: 3, traits: needsOwner, run: (*form).tryToReplaceIndex,
		fits: func(_ world, a app, name string) bool {
			return name == blog && a.exists() && a.sleep == 0 && !cmp.Or(a.failed, a.serves).givesUpIndex
		}},
	"give-up-index": {weight: 2, traits: releases | delegable, run: (*form).giveUpIndex,
		fits: func(_ world, a app, name string) bool { return name == blog && a.exists() },
		effect: func(_ world, a *app, c command) {
			a.release(func(r *release) { r.files, r.job, r.isBroken, r.givesUpIndex = c.n, c.n, false, true })
		}},
	"replace-index": {weight: 4, traits: releases | delegable, run: (*form).shipIndex, effect: releaseFiles,
		fits: func(_ world, a app, name string) bool { return name == blog && cmp.Or(a.failed, a.serves).givesUpIndex }},
	// Another app's folder has the same name. A key that is newer than the last release cannot tell the two apart.
	"refused-namesake": {weight: 3, traits: needsOwner, fits: hasOwnFolder, run: (*form).tryNamesake},
	"namesake-and-back": {weight: 1, traits: needsOwner | releases | checksMidway, fits: hasOwnFolder, run: (*form).shipNamesakeAndReturn, effect: func(w world, a *app, c command) {
		releaseFiles(w, a, c)
		releaseAndReturn(w, a, c)
	}},
	"ship-broken": {weight: 4, traits: concurrent | releases, fits: isShipped, run: (*form).shipBroken, effect: func(_ world, a *app, c command) {
		a.release(func(r *release) { r.files, r.variable, r.secret, r.job, r.isBroken = c.n, c.n, c.n, c.n, true })
	}},
	"update": {weight: 3, traits: concurrent | releases | delegable, fits: isShipped, run: (*form).update, effect: func(_ world, a *app, c command) {
		a.release(func(r *release) { r.variable = c.n })
	}},
	"commit-and-drop": {weight: 2, traits: needsOwner | releases | checksMidway, fits: isShipped, run: (*form).commitAndDrop, effect: func(w world, a *app, c command) {
		a.failed = release{}
		releaseFiles(w, a, c)
		releaseAndReturn(w, a, c)
	}},
	"upgrade": {weight: 2, traits: releases | repeated, run: (*form).upgrade, effect: func(_ world, a *app, c command) {
		a.failed = release{}
		a.release(func(r *release) { r.kernel = c.n })
	}},
	"stop-ship-start": {weight: 1, traits: releases | repeated | delegable, fits: isShipped, run: (*form).shipWhileStopped, effect: func(w world, a *app, c command) {
		releaseFiles(w, a, c)
		a.replaced = nil // a repeated command has shipped twice
	}},
	"refused-scale": {weight: 1, traits: delegable, fits: isShipped, run: (*form).tryToSplit},
	// A second replica starts empty, and ends again.
	"separate-data": {weight: 1, traits: checksMidway | delegable, run: (*form).scaleOutAndIn,
		fits: func(w world, a app, name string) bool { return isShipped(w, a, name) && !a.isUndone() }},
	"restart":    {weight: 1, traits: concurrent | delegable, run: (*form).restart},
	"stop-start": {weight: 1, traits: repeated | delegable, run: (*form).stopAndStart},

	"refused-namesake-up": {weight: 1, traits: needsOwner, fits: isUp, run: (*form).tryNamesakeProject},
	"up-dry-run":          {weight: 1, traits: mayNeedOwner, fits: isUp, run: (*form).previewUp},
	"up":                  {weight: 3, traits: releases, fits: isCompose, run: (*form).up, effect: releaseCheckout},
	// The file names another volume, until the next form up.
	"up-spare-volume": {weight: 5, traits: releases, run: (*form).upWithSpareVolume, effect: releaseCheckout,
		fits: func(_ world, a app, name string) bool { return name == shop && a.exists() }},
	"up-renamed-and-back": {weight: 2, traits: releases | checksMidway, fits: isUp, run: (*form).renameServiceAndReturn, effect: func(w world, a *app, c command) {
		releaseCheckout(w, a, c)
		releaseAndReturn(w, a, c)
	}},
	"up-broken": {weight: 2, traits: releases, fits: isUp, run: (*form).upBroken, effect: func(_ world, a *app, c command) {
		a.release(func(r *release) { r.files, r.isBroken, r.usesSpare = c.n, true, false })
	}},
	// A fresh clone has no .env and no uploads, and its user passes no flag.
	"up-fresh":      {weight: 3, traits: releases, fits: isUp, run: (*form).upFresh, effect: releaseFresh},
	"down-up-fresh": {weight: 2, traits: releases | repeated, fits: isUp, run: (*form).downAndUpFresh, effect: releaseFresh},
	// The proxy gets its own VM, another name, or the volume of another service. Its policy follows.
	"up-alone":   {weight: 1, traits: releases | repeated | forProxy, fits: isProxy, run: (*form).upAlone, effect: keepProxy},
	"up-renamed": {weight: 1, traits: releases | repeated | forProxy, fits: isProxy, run: (*form).upRenamed, effect: keepProxy},
	// A service behind a profile gets its order. No other verb may run it.
	"up-tool": {weight: 2, traits: releases | repeated | forProxy, fits: isProxy, run: (*form).upWithTool, effect: keepProxy},
	"up-shared": {weight: 1, traits: releases | repeated | forProxy, run: (*form).upShared,
		fits:   func(_ world, a app, name string) bool { return name == proxy && a.exists() && !a.hasJoined },
		effect: func(_ world, a *app, _ command) { a.hasJoined = true }},

	"secret":              {weight: 3, traits: concurrent | repeated, fits: isShipped, run: (*form).setSecret, effect: rotateSecret},
	"secret-then-restart": {weight: 1, traits: checksMidway, fits: isShipped, run: (*form).setSecretAndRestart, effect: rotateSecret},
	"password":            {weight: 2, traits: forProxy | concurrent | repeated, run: (*form).setPassword, effect: func(_ world, a *app, c command) { a.password = c.n }},
	"password-rm": {weight: 1, traits: forProxy | repeated, run: (*form).removePassword,
		fits:   func(_ world, a app, _ string) bool { return a.password != 0 },
		effect: func(_ world, a *app, _ command) { a.password = 0 }},
	"domain": {weight: 2, traits: forProxy | concurrent, run: (*form).addDomain,
		fits:   func(_ world, a app, _ string) bool { return a.exists() && a.domain == 0 && !a.isPrivate },
		effect: func(_ world, a *app, c command) { a.domain = c.n }},
	"domain-rm": {weight: 1, run: (*form).removeDomain,
		fits:   func(_ world, a app, _ string) bool { return a.domain != 0 },
		effect: func(w world, a *app, c command) { a.domain, w.certificates[c.app] = 0, 0 }},
	"certificate": {weight: 2, run: (*form).bringCertificate,
		fits:   func(_ world, a app, _ string) bool { return a.domain != 0 },
		effect: func(w world, _ *app, c command) { w.certificates[c.app] = c.n }},
	"job":      {weight: 2, traits: forProxy | concurrent | delegable, run: (*form).addJob, effect: func(_ world, a *app, c command) { a.job = c.n }},
	"copies":   {weight: 2, traits: delegable, run: (*form).setCopies, effect: func(_ world, a *app, c command) { a.copies = c.n }},
	"schedule": {weight: 1, traits: concurrent | repeated, run: (*form).scheduleBackups, effect: func(_ world, a *app, c command) { a.schedule = c.n }},
	// The place stays, and needs no second --same-disk. Another place does.
	"reschedule": {weight: 3, traits: repeated, run: (*form).changeSchedule,
		fits:   func(_ world, a app, _ string) bool { return a.schedule != 0 },
		effect: func(_ world, a *app, c command) { a.schedule = c.n }},
	"refused-schedule": {weight: 1, run: (*form).tryAnotherPlace},
	"fence":            {weight: 2, traits: forProxy | concurrent, run: (*form).setFence, effect: func(_ world, a *app, c command) { a.egress = 1 | 1<<c.n }},
	"isolate": {weight: 1, run: (*form).isolate,
		fits:   func(w world, a app, name string) bool { return isShipped(w, a, name) && !a.isIsolated },
		effect: func(_ world, a *app, _ command) { a.isIsolated = true }},
	"unfence": {weight: 1, run: (*form).removeFence,
		fits:   func(_ world, a app, _ string) bool { return a.egress != 0 || a.isIsolated },
		effect: func(_ world, a *app, _ command) { a.egress, a.isIsolated = 0, false }},
	"private": {weight: 1, traits: concurrent | forProxy, run: (*form).makePrivate,
		fits:   func(_ world, a app, _ string) bool { return a.exists() && !a.isPrivate },
		effect: func(_ world, a *app, _ command) { a.isPrivate = true }},
	"open": {weight: 4, traits: forProxy, run: (*form).openAgain,
		fits:   func(_ world, a app, _ string) bool { return a.isPrivate },
		effect: func(_ world, a *app, _ command) { a.isPrivate = false }},
	"network":      {weight: 1, traits: concurrent, run: (*form).joinNetwork, effect: func(_ world, a *app, c command) { a.network = c.n }},
	"sleep":        {weight: 2, traits: delegable | concurrent, run: (*form).setSleep, effect: func(_ world, a *app, c command) { a.sleep = c.n }},
	"pause-resume": {weight: 1, traits: repeated | delegable, run: (*form).pauseAndResume},
	"expire-renew": {weight: 1, traits: repeated, run: (*form).expireAndRenew},
	"hosts": {weight: 1, traits: repeated, fits: hasCopies, run: (*form).nameHosts, effect: func(_ world, a *app, c command) {
		a.hosts, a.replaced = c.n, nil
	}},

	"rollback": {weight: 4, run: (*form).rollBack, traits: mayNeedOwner,
		fits: func(_ world, a app, _ string) bool { return a.isUndone() || len(a.earlier) > 0 },
		effect: func(_ world, a *app, _ command) {
			if !a.isUndone() {
				a.release(func(r *release) { *r = a.earlier[len(a.earlier)-1] })
			}
			a.failed, a.replaced = release{}, nil
		}},
	"rollback-broken": {weight: 3, traits: needsOwner | checksMidway, run: (*form).rollBackPastMigration,
		fits: func(_ world, a app, name string) bool {
			return name != twin && !a.isUndone() && len(a.earlier) > 0 && a.earlier[len(a.earlier)-1].files != a.serves.files
		},
		effect: func(w world, a *app, c command) {
			if isProject(c.app) {
				releaseCheckout(w, a, c)
			} else {
				releaseAll(w, a, c)
			}
			releaseAndReturn(w, a, c)
		}},
	"rollback-volumes": {weight: 3, run: (*form).rollBackWithVolumes,
		fits: func(_ world, a app, _ string) bool { return !a.isUndone() && a.replaced != nil },
		effect: func(_ world, a *app, _ command) {
			a.data = a.replaced.data
			a.release(func(r *release) { *r = a.earlier[len(a.earlier)-1] })
			a.replaced = nil
		}},
	"rollback-to-first": {weight: 2, run: (*form).rollBackToFirst, traits: mayNeedOwner,
		fits: func(_ world, a app, _ string) bool {
			return len(a.earlier) > 0 && a.earlier[0] != a.serves && !a.hasDetour
		},
		effect: func(_ world, a *app, _ command) {
			a.release(func(r *release) { *r = a.earlier[0] })
			a.replaced = nil
		}},
	// form manage rollback gives an undone release up. Otherwise it returns only the files and their jobs.
	"manage-rollback": {weight: 3, run: (*form).rollBackFiles, traits: mayNeedOwner,
		fits: func(_ world, a app, name string) bool { return !isProject(name) && (a.isUndone() || a.replaced != nil) },
		effect: func(_ world, a *app, _ command) {
			if !a.isUndone() {
				a.release(func(r *release) { r.usePackOf(a.replaced.serves) })
			}
			a.failed, a.replaced = release{}, nil
		}},
	"manage-rollback-volumes": {weight: 3, run: (*form).rollBackFilesAndVolumes,
		fits: func(_ world, a app, name string) bool { return !isProject(name) && !a.isUndone() && a.replaced != nil },
		effect: func(_ world, a *app, _ command) {
			old := *a.replaced
			a.release(func(r *release) { r.usePackOf(old.serves) })
			a.data, a.replaced = old.data, nil
		}},

	"checkpoint": {weight: 3, run: (*form).createCheckpoint,
		fits:   func(_ world, a app, _ string) bool { return a.exists() && a.checkpoint == nil },
		effect: func(_ world, a *app, _ command) { a.checkpoint = new(a.revived()) }},
	"checkpoint-restore": {weight: 4, run: (*form).restoreCheckpoint,
		fits:   func(_ world, a app, _ string) bool { return a.checkpoint != nil && a.mountsAllOf(*a.checkpoint) },
		effect: func(_ world, a *app, _ command) { a.data = a.checkpoint.data }},
	"backup": {weight: 3, traits: repeated, run: (*form).backUp, effect: func(w world, a *app, c command) { w.backups[c.app] = a.revived() }},
	// The node makes this backup. For shop and wiki, the commands are those for a project.
	"backup-on-node": {weight: 2, traits: repeated, run: (*form).backUpOnNode, effect: func(w world, a *app, c command) {
		a.schedule = c.n
		w.backups[c.app] = a.revived()
	}},
	"restore": {weight: 5, traits: repeated, run: (*form).restore,
		fits: func(w world, a app, name string) bool {
			saved := w.backups[name] // another instance must not have other hosts
			if !a.exists() {
				a = w.deleted[name]
			} else if !a.mountsAllOf(saved) {
				return false
			}
			return saved.exists() && (a.birth == saved.birth || saved.hosts == 0 || saved.hosts == a.hosts)
		},
		effect: func(w world, a *app, c command) {
			saved := w.backups[c.app]
			if !a.exists() {
				*a = saved
			} else if a.birth != saved.birth { // the data brings along the policy that the app lacks
				a.password, a.domain = cmp.Or(a.password, saved.password), cmp.Or(a.domain, saved.domain)
				a.job, a.schedule = cmp.Or(a.job, saved.job), cmp.Or(a.schedule, saved.schedule)
				a.narrow(saved.policy)
			}
			a.data = saved.data
		}},
	"clone": {weight: 1, traits: repeated, run: (*form).clone,
		fits: func(w world, a app, name string) bool { return name == twin && !a.exists() && w.apps[web].exists() },
		effect: func(w world, a *app, _ command) {
			*a = w.apps[web].revived()
			a.serves.domain, a.domain, a.schedule, a.jobsPaused, a.isPrivate = 0, 0, 0, true, true
		}},
	"delete": {weight: 2, run: (*form).delete, effect: func(w world, a *app, c command) {
		if saved := w.backups[c.app]; saved.exists() { // no restore undoes a later password or later hosts
			if saved.password = cmp.Or(a.password, saved.password); saved.birth == a.birth {
				saved.hosts, saved.network = a.hosts, a.network
			}
			saved.narrow(a.policy)
			saved.isPrivate = saved.isPrivate || a.isPrivate
			w.backups[c.app] = saved
		}
		w.deleted[c.app], *a = *a, app{}
	}},
	"undelete": {weight: 8, traits: repeated, run: (*form).undelete,
		fits: func(w world, a app, name string) bool { return !a.exists() && w.deleted[name].exists() },
		effect: func(w world, a *app, c command) {
			*a = w.deleted[c.app].revived()
			a.checkpoint = w.deleted[c.app].checkpoint
			delete(w.deleted, c.app)
		}},

	"move": {weight: 2, traits: delegable, fits: hasCopies, run: (*form).move, effect: func(_ world, a *app, _ command) { a.replaced = nil }},
	"refused-move": {weight: 8, traits: delegable, run: (*form).tryToMove,
		fits: func(w world, a app, name string) bool { return a.exists() && !hasCopies(w, a, name) }},
	// The app's node is drained, and takes replicas again afterwards. An app without copies stays there.
	"drain": {weight: 2, traits: event, run: (*form).drainNode, effect: forgetReplaced},
	// The app's node dies. It returns after a standby has taken over, or after a while if none can.
	"node-dies": {weight: 2, traits: event, run: (*form).killNode, effect: forgetReplaced},
	// The kit loses everything but its key and the ticket.
	"wipe": {weight: 2, traits: forProxy | event, run: (*form).wipeKit, fits: func(world, app, string) bool { return true }},
}

func copiesMode(n int) string {
	if n == 0 {
		return "sync"
	}
	return []string{"async", "strict", "async", "off"}[n%4]
}

// hostNames returns all three nodes, or two of them.
func hostNames(n int) []string {
	if n == 0 {
		return nil
	}
	return slices.DeleteFunc([]string{"n1", "n2", "n3"}, func(name string) bool { return name == fmt.Sprint("n", n%4) })
}

const addedNetwork = "added"

func fileDomain(n int) string       { return fmt.Sprintf("file%d.test", n) }
func addedDomain(app string) string { return "added-" + app + ".test" }
func publicName(app string) string  { return app + ".apps.test" }

// facts describe an app from outside. They omit what it does not have.
type facts map[string]string

func (f facts) set(name string, value any) {
	if text := fmt.Sprint(value); !slices.Contains([]string{"", "0", "[]", "false"}, text) {
		f[name] = text
	}
}

// facts returns what the app's guest, its visitors and its owner must get.
func (w world) facts(name string) facts {
	a, f := w.apps[name], facts{}
	if !a.exists() {
		return f
	}
	answer := "200 " + name
	f.set("password", a.password)
	if a.password != 0 {
		answer = "401"
	}
	f.set("is private", a.isPrivate)
	if a.isPrivate {
		answer = "404"
	}
	if a.network != 0 {
		f.set("network", fmt.Sprint(addedNetwork, a.network))
	}
	f.set("GET its public name", answer)
	for _, r := range []release{a.serves, a.failed} { // a domain that an undone release has added leads to the previous one
		if r.domain != 0 && !a.isPrivate {
			f.set("GET "+fileDomain(r.domain), answer)
		}
	}
	if a.domain != 0 && !a.isPrivate {
		f.set("GET "+addedDomain(name), answer)
	}
	if a.domain != 0 {
		f.set("certificate", w.certificates[name])
	}
	f.set("job added", a.job)
	f.set("hosts", hostNames(a.hosts))
	f.set("guests", 1)
	f.set("guest's sleep", a.sleep)
	f.set("guest's egress", a.egress)
	f.set("guest is isolated", a.isIsolated)
	if name == proxy {
		return f
	}
	f.set("guest's kernel", a.serves.kernel)
	f.set("guest's files", a.serves.files)
	f.set("guest borrows memory", isProject(name)) // its compose file states no size
	f.set("guest has volumes", !declaresNothing(name) || a.serves.addsVolume)
	f.set("guest's variable", a.serves.variable)
	f.set("guest's secret", a.serves.secret)
	f.set("form secret get", a.serves.secret)
	f.set("guest's rows", *a.mountedRows())
	f.set("guest gives up its index", a.serves.givesUpIndex)
	f.set("guest's uploads", a.uploads)
	f.set("job file", a.serves.job)
	f.set("jobs are paused", a.jobsPaused)
	f.set("copies", copiesMode(a.copies))
	f.set("hours between backups", a.schedule)
	f.set("backups may be on its disk", a.schedule != 0)
	f.set("release is undone", a.isUndone())
	return f
}
