package ship

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/internal/lists"
)

// Reach says who reaches an instance, besides its owner's devices. Its zero value changes nothing.
type Reach struct {
	// Private closes the public ports of every release, or opens them again.
	Private *bool
	// Networks replace the instance's, unless the list is nil. ownProject stands for that of its compose project.
	Networks []string
	// FileNetworks are those in the service's compose file. They replace that file's earlier ones, unless the list is nil.
	FileNetworks []string
}

const (
	ownProject  = "project"
	maxNetworks = 32
)

// NetworkName matches the names that Docker allows.
var NetworkName = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,127}$`)

func (r Reach) check() error {
	if len(r.Networks)+len(r.FileNetworks) > maxNetworks {
		return usererr.Errorf(api.ExitUsage, "an instance has at most %d networks", maxNetworks)
	}
	for _, name := range slices.Concat(r.Networks, r.FileNetworks) {
		project, isProject := strings.CutPrefix(name, reach.ProjectNetwork(""))
		if !NetworkName.MatchString(name) && !(isProject && NetworkName.MatchString(project)) {
			return usererr.Errorf(api.ExitUsage, "%.80q is no name of a network", name).Hint("use letters, digits, _ . and -; or project, project:NAME, default or none")
		}
	}
	if len(r.Networks) > 1 && slices.Contains(r.Networks, reach.NoNetwork) {
		return usererr.Errorf(api.ExitUsage, "--network none cannot be combined with other networks")
	}
	return nil
}

// chooseNetworks returns the networks of s, the spec after a change. mine are the owner's instances before it.
func (r Reach) chooseNetworks(c *client.Client, s *appspec.Spec, isNew bool, mine []appspec.Spec) ([]string, error) {
	project, all := s.Env[appinfo.ProjectVariable], s.Networks
	limited, err := c.HasLimitedKey()
	switch {
	case err != nil:
		return nil, err
	case r.Networks != nil && project == "" && slices.Contains(r.Networks, ownProject):
		return nil, usererr.Errorf(api.ExitUsage, "--network project: %s belongs to no compose project", s.Name).Hint("to let it join one: --network project:NAME")
	case r.Networks != nil:
		all = lists.Map(r.Networks, func(name string) string {
			if name == ownProject {
				return reach.ProjectNetwork(project)
			} else if slices.Contains(s.Networks, reach.FileNetwork(name)) { // it still ends with its line in the file
				return reach.FileNetwork(name)
			}
			return name
		})
	case len(all) > 0:
	case project == "", !isNew && (r.FileNetworks == nil || limited):
		return nil, nil
	default:
		all = firstNetworks(project, !isNew || r.FileNetworks == nil && len(listSiblings(mine, project)) == 0, mine)
	}
	if r.FileNetworks != nil {
		all = append(slices.DeleteFunc(slices.Clone(all), reach.IsFileNetwork), lists.Map(r.FileNetworks, reach.FileNetwork)...)
	}
	if all = slices.Compact(slices.Sorted(slices.Values(all))); len(all) == 0 {
		return []string{reach.NoNetwork}, nil
	}
	return all, nil
}

// firstNetworks returns those of a service that has none yet. A project that is stored without networks keeps its
// peers, until its owner separates it.
func firstNetworks(project string, isStored bool, mine []appspec.Spec) []string {
	if isStored || slices.ContainsFunc(listSiblings(mine, project), func(s appspec.Spec) bool { return reach.HasFormerDefault(s.Networks) }) {
		return []string{reach.FormerDefault, reach.ProjectNetwork(project)}
	}
	return []string{reach.ProjectNetwork(project)}
}

// listSiblings returns the services of a project, without its tasks and copies.
func listSiblings(mine []appspec.Spec, project string) []appspec.Spec {
	return lists.Filter(mine, func(s appspec.Spec) bool {
		return s.Env[appinfo.ProjectVariable] == project && s.Labels[nodelabel.Tasks] == "" && !s.Private
	})
}

// apply writes the choices into a spec. A guest of version bac285a6 obeys no networks, and a confidential one reads its
// public ports when it boots, so those restart.
func (r Reach) apply(s *appspec.Spec, networks []string) {
	was := *s
	s.Networks = networks
	if r.Private != nil {
		s.Private = *r.Private
	}
	ignoresNetworks := place.ProtocolIn(s.Labels) < nodelabel.ProtocolPrivate
	if was.ID != "" && (ignoresNetworks && edit.NarrowsReach(was, *s) || s.IsConfidential() && s.Private != was.Private) {
		s.Restart++
	}
}

// joinSiblings gives the project's own network to those of its stored services that lack it, so that they stay
// the peers of one that leaves the default network.
func (r Reach) joinSiblings(ctx context.Context, c *client.Client, s appspec.Spec, mine []appspec.Spec) error {
	project := s.Env[appinfo.ProjectVariable]
	if r.Networks == nil || project == "" {
		return nil
	}
	for _, other := range listSiblings(mine, project) {
		if other.ID == s.ID || len(other.Networks) > 0 {
			continue
		}
		err := edit.Spec(ctx, c, api.Instance{ID: other.ID, Name: other.Name, Owner: other.Owner}, func(s *appspec.Spec) {
			if len(s.Networks) == 0 {
				s.Networks = firstNetworks(project, true, nil)
			}
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// planReach chooses the networks. A port that --public names ends the privacy, unless that would open further ports.
func (pl *planner) planReach(ctx context.Context) (err error) {
	p, r := pl.plan, &pl.request
	next := pl.from
	r.Settings.Change(&next)
	next.Name = pl.name
	if pl.networks, err = r.chooseNetworks(pl.c, &next, p.IsNew(), pl.author.Instances()); err != nil {
		return err
	}
	if r.Private != nil {
		return nil
	}
	named := r.Overrides.ListPublicPorts()
	from, inherits := lists.Find(p.predecessors, func(s Source) bool { return s.Spec.Private })
	inherits = inherits && r.spec == nil && !next.Private // a restore has decided already
	switch {
	case len(named) == 0 && inherits:
		return pl.inheritPrivacy(ctx, from)
	case len(named) == 0 || !next.Private && !inherits:
		return nil
	}
	for _, port := range p.Root.Run.Expose {
		if port.Public && !slices.Contains(named, port.Port) {
			return usererr.Errorf(api.ExitUsage, "%s is private, and opening it would also make its port %d public; nothing was changed", pl.name, port.Port).
				Hint("to open all its public ports, add --private=false")
		}
	}
	r.Private = new(false)
	return nil
}

// inheritPrivacy keeps an app private that takes the place of a private one. It closes no site that is open.
func (pl *planner) inheritPrivacy(ctx context.Context, from Source) error {
	if len(reach.IngressPorts(&pl.plan.Before)) == 0 {
		pl.request.Private = new(true)
		progress.Note(ctx, KindInherited, "%s is private, like %s\nhint: to open its public ports: {form update %[1]s --private=false}", pl.name, from)
		return nil
	}
	if len(reach.MarkedPorts(&from.Spec))+len(from.Spec.Domains) == 0 {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "%s is public, and would take the place of %s, which is private; nothing was changed", pl.name, from).
		Hint("to close both, first run: {form update %s --private}", pl.name).
		Hint("or let the private service keep a VM of its own")
}
