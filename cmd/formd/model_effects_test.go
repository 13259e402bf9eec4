package main_test

import (
	"cmp"
	"slices"
)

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
