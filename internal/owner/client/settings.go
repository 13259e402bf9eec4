package client

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/owner/grant"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/jobspec"
	"github.com/formthefog/formation/internal/protocol/nodelabel"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// defaultReplicas applies when neither the request nor the pack sets the number.
const defaultReplicas = 2

// Settings are what an owner sets outside the pack. Zero values change nothing, except for SSHKeys.
type Settings struct {
	Replicas    int
	Env, Labels Edits
	Region      *string
	Voters      Voters
	// On names the hosts. Former hosts first hand over, unless LeaveNow gives up the data on them.
	On       Hosts
	LeaveNow bool
	// Replicate keeps the instance's number of copies, unless it names one.
	Replicate storerun.Replication
	// Grant changes the conditions of a confidential instance.
	Grant grant.Options
	// SSHKeys may log in besides the caller's own key and Config.SSHKeys. They replace those of
	// earlier ships. If the list is nil, the keys of the owner's other kits stay.
	SSHKeys     []string
	KeepSSHKeys bool     // the instance keeps its keys instead
	kitKeys     []string // see chooseSSHKeys
	// Needs replaces crdt.Spec.Needs, unless it is nil.
	Needs []string
}

// Edits are changes to a map.
type Edits struct {
	Set  map[string]string
	Drop []string
}

// ApplyTo returns an edited copy of old.
func (e Edits) ApplyTo(old map[string]string) map[string]string {
	out := maps.Clone(old)
	if out == nil {
		out = map[string]string{}
	}
	for _, k := range e.Drop {
		delete(out, k)
	}
	maps.Copy(out, e.Set)
	return out
}

// check also signs a trial spec with a throwaway key. This finds settings that do not fit into a
// statement before anything is built.
func (w Settings) check(name string) error {
	if w.Replicas < 0 || w.Replicas > crdt.MaxReplicas {
		return usererr.Errorf(api.ExitUsage, "--replicas: %d is not between 1 and %d", w.Replicas, crdt.MaxReplicas)
	}
	if err := cmp.Or(w.Env.check("--env", checkEnv), w.Labels.check("--label", checkLabel), refuseReservedLabels(w.Labels.Drop, name)); err != nil {
		return err
	}
	if w.Region != nil && len(*w.Region) > maxRegion {
		return usererr.Errorf(api.ExitUsage, "--region has %d bytes; the limit is %d", len(*w.Region), maxRegion)
	}
	if err := (storerun.Settings{Replicate: w.Replicate}).Check(); err != nil {
		return usererr.Errorf(api.ExitUsage, "%w", err)
	}
	what := "--name, --env, --label, --ssh-key"
	if name == "" {
		name = "x"
	}
	_, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return fmt.Errorf("validate the flags: %w", err)
	}
	au, err := crdt.NewAuthor(key, stmt.NetworkID{}, nil)
	if err != nil {
		return fmt.Errorf("validate the flags: %w", err)
	}
	spec := crdt.Spec{Name: name}
	w.change(&spec)
	if _, _, err = au.Create(spec); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// maxRegion is the longest region a node may have, in bytes.
const maxRegion = 63

func checkEnv(k, v string) error {
	switch {
	case !VariableName.MatchString(k):
		return fmt.Errorf("%q is not a valid variable name; use letters, digits and _, and do not start with a digit", k)
	case strings.ContainsRune(v, 0):
		return fmt.Errorf("the value of %s contains a zero byte", k)
	}
	return nil
}

// checkLabel refuses a label that no node could have.
func checkLabel(k, v string) error {
	_, err := nodelabel.Parse([]string{k + "=" + v})
	return err
}

func (e Edits) check(flag string, valid func(k, v string) error) error {
	for _, k := range slices.Sorted(maps.Keys(e.Set)) {
		if err := valid(k, e.Set[k]); err != nil {
			return usererr.Errorf(api.ExitUsage, "%s: %w", flag, err)
		}
	}
	return nil
}

// ParseEdits parses K=V, and K- to remove K. It refuses the reserved variables. Errors name the flag.
func ParseEdits(flag string, list []string) (Edits, error) {
	e := Edits{Set: map[string]string{}}
	for _, w := range list {
		k, v, set := strings.Cut(w, "=")
		if err := refuseReservedVariable(flag, strings.TrimSuffix(k, "-")); err != nil {
			return e, err
		}
		if !set {
			var ok bool
			if k, ok = strings.CutSuffix(w, "-"); !ok || k == "" {
				return e, usererr.Errorf(api.ExitUsage, "%s %q is neither K=V nor K- (to remove K)", flag, w)
			}
			e.Drop = append(e.Drop, k)
			continue
		}
		e.Set[k] = v
	}
	return e, nil
}

// release writes the pack and the settings into a spec. An update keeps the settings that it does
// not mention.
func (r ShipRequest) release(s *crdt.Spec, id cid.Cid, root *store.Root, update bool) {
	jobspec.Replace(s, r.chooseJobs(s, root))
	s.Pack = id.String() // so the jobs stay
	SetSpecPack(s, id, root)
	if !update || !r.InPlace {
		s.Phase = crdt.PhaseRunning
		switch {
		case root.Run.Replicas > 0:
			s.Replicas = root.Run.Replicas
		case update && s.Replicas > 0:
		case len(root.Run.Volumes) > 0:
			s.Replicas = 1 // two replicas would be two separate databases
		default:
			s.Replicas = defaultReplicas
		}
	}
	r.Settings.change(s)
}

// SetSpecPack writes a pack and its settings into a spec, except the number of replicas.
func SetSpecPack(s *crdt.Spec, id cid.Cid, root *store.Root) {
	jobs := s.Jobs
	switch previous, _ := s.Previous(); id.String() {
	case s.Pack:
	case previous.Pack: // a ship may have changed its jobs after it was built
		jobs = previous.Jobs
	default:
		jobs = jobspec.WithPack(jobs, &root.Run)
	}
	jobspec.Replace(s, jobs)
	s.Pack = id.String()
	s.VCPU, s.MemoryBytes, s.DiskBytes = root.Run.VCPU, root.Run.MemoryBytes, root.Run.HostDisk()
	s.Labels = maps.Clone(s.Labels)
	delete(s.Labels, plan.VolumesLabel)
	if len(root.Run.Volumes) > 0 {
		s.Labels = Edits{Set: map[string]string{plan.VolumesLabel: plan.VolumesKept}}.ApplyTo(s.Labels)
	}
	delete(s.Labels, plan.ImagesLabel)
	if root.Run.Image != "" {
		s.Labels = Edits{Set: map[string]string{plan.ImagesLabel: plan.ImagesRun}}.ApplyTo(s.Labels)
	}
	delete(s.Labels, plan.MountsLabel)
	if root.Run.NeedsMerging() {
		s.Labels = Edits{Set: map[string]string{plan.MountsLabel: plan.MountsMerged}}.ApplyTo(s.Labels)
	}
	delete(s.Labels, place.ArchLabel)
	if root.Arch != "" {
		s.Labels = Edits{Set: map[string]string{place.ArchLabel: root.Arch}}.ApplyTo(s.Labels)
	}
	setSpecServices(s, root)
	s.Partition = root.Run.Partition
	var options []string
	s.Expose = nil
	for _, p := range root.Run.Expose {
		port := policy.Port{Number: p.Port, Proto: p.Proto, Public: p.Public}
		s.Expose = append(s.Expose, port.String())
		if p.Sticky {
			options = append(options, policy.StickyEntry(port))
		}
		if p.ServedAs != 0 {
			options = append(options, policy.ServedAsEntry(port, p.ServedAs))
		}
	}
	s.Expose = append(s.Expose, options...)
	var gpus []string
	for _, g := range root.Run.GPU {
		gpus = append(gpus, fmt.Sprintf("%s:%d", g.Model, g.Count))
	}
	s.GPU = strings.Join(gpus, ",")
}

// change writes the settings into a spec, except the voters and the copies.
func (w Settings) change(s *crdt.Spec) {
	if w.Replicas > 0 {
		s.Replicas = w.Replicas
	}
	s.Env, s.Labels = w.Env.ApplyTo(s.Env), w.Labels.ApplyTo(s.Labels)
	if w.Region != nil {
		s.Region = *w.Region
	}
	if w.Needs != nil {
		s.Needs = w.Needs
	}
	if !w.KeepSSHKeys {
		s.SSHKeys, s.KitKeys = w.SSHKeys, w.kitKeys
	}
}

// Update changes an instance's settings, and keeps its pack and its disks.
func (c *Client) Update(ctx context.Context, i api.Instance, w Settings) error {
	return c.UpdateAs(ctx, i, ShipRequest{Settings: w})
}

// UpdateAs is Update with a request's Settings, NoRollback and ReadyWithin.
func (c *Client) UpdateAs(ctx context.Context, i api.Instance, r ShipRequest) (err error) {
	w := r.Settings
	r.Name = i.Name
	if err := cmp.Or(r.Check(), c.RequireOwner(i)); err != nil {
		return err
	}
	_, before, err := c.loadSpec(ctx, i)
	if err == nil {
		err = w.chooseSSHKeys(ctx, c, before)
	}
	if err != nil {
		return err
	}
	hosts, err := c.resolveHosts(ctx, w.On, before.Operators, before.Grant)
	if err != nil {
		return err
	}
	after := before
	w.change(&after)
	hosts.apply(&after)
	if after.Grant, err = changeGrant(i.Name, before.Grant, w.Grant); err != nil {
		return err
	}
	if err := c.checkGrantChange(ctx, before, after, i); err != nil {
		return err
	}
	if grant.SetLabels(&after); after.Grant.String() != before.Grant.String() || !maps.Equal(before.Env, after.Env) {
		if after.Grant, err = c.refreshGrant(ctx, i, after.Grant); err != nil {
			return err
		}
	}
	var voters []stmt.Key
	if w.Voters.isGiven() || hosts.isMade() {
		if voters, err = c.chooseVoters(ctx, w.Voters, after.Partition, after); err != nil {
			return err
		}
	}
	if w.Replicate.Mode != "" {
		if w.Replicate, err = c.checkCopies(ctx, after, i, withCountOf(w.Replicate, copiesOf(before)), true); err != nil {
			return err
		}
		setCopies(&after, w.Replicate)
	}
	if hosts.isMade() {
		if after.Leaving, err = c.planHostChange(ctx, before, after, i, w.LeaveNow); err != nil {
			return err
		}
	}
	var leftSlots []int
	if w.LeaveNow {
		if leftSlots, err = c.findLeftSlots(ctx, before, after, i); err != nil {
			return err
		}
	}
	change := func(s *crdt.Spec) {
		if w.change(s); voters != nil {
			s.Voters = voters
		}
		if hosts.apply(s); hosts.isMade() {
			s.Leaving = after.Leaving
		}
		setCopies(s, cmp.Or(w.Replicate, copiesOf(*s)))
		if after.Grant.String() != before.Grant.String() {
			slots := s.Grant.Slots // a restore may have changed them meanwhile
			s.Grant = new(*after.Grant)
			s.Grant.Slots = slots
		}
		grant.AllowEmpty(s, leftSlots...)
	}
	if maps.Equal(before.Env, after.Env) {
		err = c.Change(ctx, i, change)
	} else {
		warnPublicVariables(ctx, before, after)
		err = c.changeVariables(ctx, i, r, change)
	}
	if err != nil {
		return err
	}
	noteGrant(ctx, before, after)
	if c.WarnFarStandbys(ctx, i.ID, before, after); !hosts.isMade() {
		return nil
	}
	c.supplyPack(ctx, i)
	return c.FinishLeaving(ctx, i)
}
