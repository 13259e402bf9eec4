package ship

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"fmt"
	"maps"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/crdt/variable"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/idle"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// Settings are what an owner sets outside the pack. Zero values change nothing, except for SSHKeys.
type Settings struct {
	Replicas int
	// SeparateData accepts further replicas although the only one has data.
	SeparateData bool
	Env, Labels  client.Edits
	// SealVariables also seals the variables that are stored in plain text. Each new release does that too.
	SealVariables bool
	Region        *string
	Voters        hosting.Voters
	// On names the hosts. Former hosts first hand over, unless LeaveNow gives up the data on them.
	On       client.Hosts
	LeaveNow bool
	// Replicate keeps the instance's number of copies, unless it names one.
	Replicate storerun.Replication
	Fence     fence.Change
	Reach
	Sleep *idle.Seconds
	// Grant changes the conditions of a confidential instance.
	Grant grant.Options
	// SSHKeys may log in besides the caller's own key and Config.SSHKeys. They replace those of
	// earlier ships. If the list is nil, the keys of the owner's other kits stay.
	SSHKeys     []string
	KeepSSHKeys bool     // the instance keeps its keys instead
	kitKeys     []string // see ChooseSSHKeys
	// Needs replaces appspec.Spec.Needs, unless it is nil.
	Needs []string
}

// Check also signs a trial spec with a throwaway key. This finds settings that do not fit into a
// statement before anything is built.
func (w Settings) Check(name string) error {
	if w.Replicas < 0 || w.Replicas > appspec.MaxReplicas {
		return usererr.Errorf(api.ExitUsage, "--replicas: %d is not between 1 and %d", w.Replicas, appspec.MaxReplicas)
	}
	if err := cmp.Or(w.Reach.check(), w.Env.Check("--env", checkEnv),
		w.Labels.Check("--label", checkLabel), edit.RefuseReservedLabels(w.Labels.Drop, name)); err != nil {
		return err
	}
	if w.Region != nil && len(*w.Region) > maxRegion {
		return usererr.Errorf(api.ExitUsage, "--region has %d bytes; the limit is %d", len(*w.Region), maxRegion)
	}
	if err := (storerun.Settings{Replicate: w.Replicate}).Check(); err != nil {
		return usererr.Errorf(api.ExitUsage, "%w", err)
	}
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	au, err := authors.New(key, stmt.NetworkID{}, nil)
	if err != nil {
		return fmt.Errorf("validate the flags: %w", err)
	}
	spec := appspec.Spec{Name: cmp.Or(name, "x")}
	w.Change(&spec)
	for _, name := range appinfo.ListPlainVariables(spec.Env) {
		sealed, _, err := variable.Seal(key, stmt.KeyOf(key), "", name, spec.Env[name])
		if err != nil {
			return fmt.Errorf("validate the flags: %w", err)
		}
		spec.Env[name] = sealed.Text
	}
	if _, _, err = au.Create(spec); err != nil && len(w.Env.Set) > 0 {
		return usererr.Errorf(api.ExitUsage, "--name, --env, --label, --ssh-key: %w", err).Hint("put many or long variables into a file for --env-file")
	} else if err != nil {
		return fmt.Errorf("--name, --env, --label, --ssh-key: %w", err)
	}
	return nil
}

// sealVariables seals those of an existing instance's variables that the settings name, and its new jobs. If s is a new
// release, it seals all.
func (w Settings) sealVariables(sealer *variables.Sealer, s, before *appspec.Spec) {
	s.Env = sealer.Seal(s.Env, before.Env, func(name string) bool { _, isSet := w.Env.Set[name]; return isSet })
	sealsAll := w.SealVariables || s.Pack != before.Pack || !maps.Equal(release.Variables(*s), release.Variables(*before))
	s.Jobs = sealer.SealJobs(s.Jobs, before.Jobs, sealsAll)
	if sealsAll {
		s.Env = sealer.Seal(s.Env, before.Env, variables.All)
	}
}

// maxRegion is the longest region a node may have, in bytes.
const maxRegion = 63

func checkEnv(k, v string) error {
	switch {
	case !edit.VariableName.MatchString(k):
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

// ParseEdits parses K=V, and K- to remove K. It refuses the reserved variables. Errors name the flag.
func ParseEdits(flag string, list []string) (client.Edits, error) {
	e := client.Edits{Set: map[string]string{}}
	for _, w := range list {
		k, v, set := strings.Cut(w, "=")
		if err := edit.RefuseReservedVariable(flag, strings.TrimSuffix(k, "-")); err != nil {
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
func (r Request) release(s *appspec.Spec, id cid.Cid, root *rootnode.Root, update bool) {
	jobspec.Replace(s, r.chooseJobs(s, root))
	s.Pack = id.String() // so the jobs stay
	edit.SetSpecPack(s, id, root)
	if !update || r.Starts {
		s.Phase = appspec.PhaseRunning
	}
	if !update || !r.InPlace {
		s.Replicas = cmp.Or(root.Run.Replicas, s.Replicas, defaultReplicas(root))
	}
	r.Settings.Change(s)
}

// Change writes the settings into a spec, except the voters, the copies, the fence and the reach.
func (w Settings) Change(s *appspec.Spec) {
	if w.Replicas > 0 {
		s.Replicas = w.Replicas
	}
	s.Env, s.Labels = w.Env.ApplyTo(s.Env), w.Labels.ApplyTo(s.Labels)
	if w.Region != nil {
		s.Region = *w.Region
	}
	if w.Sleep != nil {
		s.Sleep = *w.Sleep
	}
	if w.Needs != nil {
		s.Needs = w.Needs
	}
	if !w.KeepSSHKeys {
		s.SSHKeys, s.KitKeys = w.SSHKeys, w.kitKeys
	}
}

// planShipDomains joins the domains of a request with those of its Formfile.
func planShipDomains(ctx context.Context, c *client.Client, r Request, next appspec.Spec, au *crdt.Author) ([]string, error) {
	e := r.Domains
	if r.Draft.HasFormfile && !r.Pack.Defined() {
		e.File, e.HasFile = r.Draft.Domains, true
	}
	return edit.PlanDomains(ctx, c, e, next, au.Instances())
}
