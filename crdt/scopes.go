package crdt

import (
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Scopes says what a limited key may do: sorted words, separated by commas. A word that this version
// does not know allows nothing. The zero value is a key without scopes.
type Scopes string

// The words of Scopes. An instance's name follows the two that end in a colon.
const (
	ScopeRead   = "read"    // the logs and events of all instances
	ScopeDeploy = "deploy:" // read and change one instance
	ScopeShell  = "shell:"  // read one instance, run commands in it, and reach its ports
	ScopeAll    = "all"     // both for all instances, and their volumes and checkpoints
)

// MaxScopes is the most words of one key.
const MaxScopes = 16

// maxScopesText limits the Scopes in a statement, in bytes.
const maxScopesText = MaxScopes * (len(ScopeDeploy) + appspec.MaxWord + 1)

// NewScopes checks words, each of which may be a list with commas. Errors wrap ErrInvalid.
func NewScopes(words ...string) (Scopes, error) {
	var all []string
	for w := range strings.SplitSeq(strings.Join(words, ","), ",") {
		w = strings.TrimSpace(w)
		verb, app, named := strings.Cut(w, ":")
		if w != ScopeRead && w != ScopeAll && (!named || verb+":" != ScopeDeploy && verb+":" != ScopeShell || !stmt.IsLabel(app)) {
			return "", fmt.Errorf("%w: %.80q is not read, deploy:APP, shell:APP or all", stmt.ErrInvalid, w)
		}
		all = append(all, w)
	}
	if slices.Contains(all, ScopeAll) {
		return ScopeAll, nil
	}
	slices.Sort(all)
	if all = slices.Compact(all); len(all) > MaxScopes {
		return "", fmt.Errorf("%w: %d scopes, at most %d", stmt.ErrInvalid, len(all), MaxScopes)
	}
	return Scopes(strings.Join(all, ",")), nil
}

// Words returns the single scopes. It never returns nil.
func (s Scopes) Words() []string {
	return strings.FieldsFunc(string(s), func(r rune) bool { return r == ',' })
}

func (s Scopes) allows(word string) bool {
	for w := range strings.SplitSeq(string(s), ",") {
		if w == word || w == ScopeAll {
			return true
		}
	}
	return false
}

// MayReadAll reports whether the device may read the logs and events of every instance.
func (d Device) MayReadAll() bool { return d.May == "" || d.May.allows(ScopeRead) }

// MayRead is MayReadAll for the instance with this name.
func (d Device) MayRead(app string) bool {
	return d.MayReadAll() || d.MayDeploy(app) || d.MayRunCommands(app)
}

// MayDeploy reports whether the device's scopes make it a delegate of the instance with this name.
func (d Device) MayDeploy(app string) bool { return d.May.allows(ScopeDeploy + app) }

// MayRunCommands reports whether the device may run commands in the instance with this name.
func (d Device) MayRunCommands(app string) bool { return d.May.allows(ScopeShell + app) }

// MayReachPorts reports whether the device may connect to the instance with this name, over the mesh or
// by a stream. A device without scopes reaches all instances once it has a mesh key.
func (d Device) MayReachPorts(app string) bool {
	return d.MayRunCommands(app) || d.May == "" && !d.MeshKey.IsZero()
}

// MayReachNodes reports whether the device may connect to its owner's nodes over the mesh.
func (d Device) MayReachNodes() bool { return d.May == "" || d.MayUseVolumes() }

// MayUseVolumes reports whether the device may read and change volumes, checkpoints and backups.
func (d Device) MayUseVolumes() bool { return d.May.allows(ScopeAll) }

// Device returns one of owner's devices. A listed node is not a device.
func (v *View) Device(owner, key stmt.Key) (Device, bool) {
	return lists.Find(v.devices[owner], func(d Device) bool { return d.Key == key && !d.Node })
}

// withScopedDelegates returns the delegates of an instance, after the scopes of devices have added and
// removed theirs. Nodes judge a change by the delegates alone, because a root cannot be taken back.
func withScopedDelegates(s *appspec.Spec, devices ...Device) []stmt.Key {
	out := slices.Clone(s.Delegates)
	for _, d := range devices {
		if d.May == "" {
			continue
		}
		out = slices.DeleteFunc(out, func(k stmt.Key) bool { return k == d.Key })
		if d.MayDeploy(s.Name) {
			out = append(out, d.Key)
		}
	}
	return sortedKeys(out)
}

// delegateByScopes makes d a delegate of exactly the instances that its scopes name.
func (a *Author) delegateByScopes(d Device) (raws [][]byte, err error) {
	for _, s := range a.Instances() {
		set, err := a.Set(s.ID, func(s *appspec.Spec) { s.Delegates = withScopedDelegates(s, d) })
		if err != nil {
			return nil, err
		}
		raws = append(raws, set...)
	}
	return raws, nil
}

// checkDeployers refuses scopes that would give an instance, even a future one, too many delegates.
func checkDeployers(listed map[stmt.Key]deviceBody) error {
	apps := []string{""}
	for _, d := range listed { // any order: the result is the same for any app
		for _, w := range d.May.Words() {
			apps = append(apps, strings.TrimPrefix(w, ScopeDeploy))
		}
	}
	for _, app := range apps {
		if lists.CountValues(listed, func(d deviceBody) bool { return d.toDevice().MayDeploy(app) }) > MaxDelegates {
			return fmt.Errorf("%w: at most %d keys may deploy one instance", stmt.ErrInvalid, MaxDelegates)
		}
	}
	return nil
}
