package release

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/variable"
)

// KeepDiskVariable is set in the spec of a compose service while its disk may have data that no volume has. It goes
// back with that disk, but a change of it alone is no release.
const KeepDiskVariable = "FORM_KEEP_DISK"

// The values of Change.Kind.
const (
	KindPack     = "pack"
	KindDisk     = "disk"
	KindSetting  = "setting"
	KindVariable = "variable"
	KindSecret   = "secret"
	KindJob      = "job"
	KindDomain   = "domain"
)

// The values of Change.Action.
const (
	Added   = "added"
	Changed = "changed"
	Removed = "removed"
)

// Change is one difference between two releases. From and To are empty for a secret, and for a sealed value.
type Change struct {
	Kind   string `json:"kind"`
	Name   string `json:"name"` // empty for the pack and the disk
	Action string `json:"action"`
	From   string `json:"from"`
	To     string `json:"to"`
	Sealed bool   `json:"sealed,omitempty"` // the reader cannot open one of the two values
}

// String describes the change in a few words, on one line.
func (c Change) String() string {
	what := c.Kind + " " + shorten(strings.TrimPrefix(c.Name, "formation.service.")) // leaves SERVICE/NAME
	switch {
	case c.Name == "":
		return "other " + c.Kind
	case c.Kind == KindSetting && c.Action == Removed:
		return "no " + c.Name
	case c.Kind == KindSetting:
		return c.Name + " " + shorten(c.To)
	case c.Kind == KindVariable && c.Action != Removed && !c.Sealed:
		return shorten(c.Name) + "=" + shorten(c.To)
	}
	return what + " " + c.Action
}

// shorten also escapes control characters, because a delegate may have written the text.
func shorten(text string) string {
	const limit = 40
	if letters := []rune(text); len(letters) > limit {
		text = string(letters[:limit]) + "…"
	}
	quoted := strconv.Quote(text)
	return quoted[1 : len(quoted)-1]
}

// Summarize joins the first changes of a list into one line.
func Summarize(changes []Change) string {
	const limit = 6
	var words []string
	for _, c := range changes {
		if c.Kind != KindDisk || changes[0].Kind != KindPack { // other files imply it
			words = append(words, c.String())
		}
	}
	if len(words) > limit {
		words = append(words[:limit], fmt.Sprintf("and %d more", len(words)-limit))
	}
	return strings.Join(words, ", ")
}

// Diff lists the differences between the releases of two specs, without their secrets.
func Diff(from, to appspec.Spec) (changes []Change) {
	a, b := describe(from), describe(to)
	for _, kind := range []string{KindPack, KindDisk, KindSetting, KindVariable, KindJob, KindDomain} {
		changes = append(changes, DiffValues(kind, a[kind], b[kind])...)
	}
	return changes
}

// DiffValues compares two sets of named values, in the order of their names.
func DiffValues(kind string, from, to map[string]string) (changes []Change) {
	names := slices.Concat(slices.Sorted(maps.Keys(from)), slices.Sorted(maps.Keys(to)))
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		was, had := from[name]
		now, has := to[name]
		c := Change{Kind: kind, Name: name, Action: Changed, Sealed: kind == KindVariable && (variable.IsSealed(was) || variable.IsSealed(now))}
		if kind != KindSecret && !c.Sealed {
			c.From, c.To = was, now
		}
		switch {
		case !had:
			c.Action = Added
		case !has:
			c.Action = Removed
		case was == now:
			continue
		}
		changes = append(changes, c)
	}
	return changes
}

// describe returns the values of a spec's release as text, by kind and name.
func describe(s appspec.Spec) map[string]map[string]string {
	r := Of(s)
	jobs, domains := map[string]string{}, map[string]string{}
	for name, j := range r.Jobs { // any order: the keys are independent
		jobs[name] = strings.TrimSpace(j.Cron+" "+j.Zone) + ": " + phrase.CommandLine(jobspec.ShowCommand(j.Command)...)
		if j.Seconds > 0 {
			jobs[name] += fmt.Sprintf(" (at most %d s)", j.Seconds)
		}
	}
	for _, rule := range r.Domains {
		rule.FromFile = false
		domains[rule.Address()] = rule.String()
	}
	return map[string]map[string]string{
		KindPack: {"": r.Pack}, KindDisk: {"": r.Disk}, KindSetting: describeSettings(s), KindVariable: Variables(s), KindJob: jobs, KindDomain: domains,
	}
}

// describeSettings returns those appspec.Settings that are set, apart from the pack and the disk, by the names that users see.
func describeSettings(s appspec.Spec) map[string]string {
	settings := map[string]string{
		"CPUs": strconv.Itoa(s.VCPU), "memory": phrase.Memory(s.MemoryBytes, s.BorrowedMemory()), "storage": phrase.Bytes(s.DiskBytes),
		"ports": strings.Join(s.Expose, ", "), "partition": s.Partition, "GPU": s.GPU,
	}
	maps.DeleteFunc(settings, func(_, value string) bool { return value == "" })
	return settings
}

// Variables returns the variables that tell a spec's release from others.
func Variables(s appspec.Spec) map[string]string {
	vars := selectEntries(s.Env, isReleaseVariable)
	delete(vars, KeepDiskVariable)
	return vars
}

// RunsSame reports whether two specs give their guests the same files, disk, variables and settings. Commands may remove
// a file's job or domain, or enlarge a disk, without a release.
func RunsSame(a, b appspec.Spec) bool { return DiskOf(a) == DiskOf(b) && RunsSameApp(a, b) }

// RunsSameApp is RunsSame without the disk, which a restore of data changes.
func RunsSameApp(a, b appspec.Spec) bool {
	b.DiskBytes, b.GPU = a.DiskBytes, a.GPU // a fallback has the GPU of the latest release
	return a.Pack == b.Pack && maps.Equal(describeSettings(a), describeSettings(b)) && maps.Equal(Variables(a), Variables(b))
}
