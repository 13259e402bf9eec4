package main_test

import (
	"fmt"
	"slices"
)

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
	if a.serves.domain != 0 && !a.isPrivate {
		f.set("GET "+fileDomain(a.serves.domain), answer)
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
