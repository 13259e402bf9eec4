package guest

import (
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/run"
)

// assignSeeds leaves each local folder to one of the services that mount it, whose user then owns its
// files. A service that writes there comes first, and then one that does not run as root.
func assignSeeds(services []guestwire.Service) []guestwire.Service {
	owners, ranks := map[run.Place]string{}, map[run.Place]int{}
	for _, s := range services {
		for _, seed := range s.Config.Data.Seeds {
			rank := 1
			if writesTo(s.Config, seed.Volume) {
				rank += 2
			}
			if !runsAsRoot(s.Config) {
				rank++
			}
			if !s.Stopped && rank > ranks[seed.Place] {
				owners[seed.Place], ranks[seed.Place] = s.Name, rank
			}
		}
	}
	services = slices.Clone(services)
	for i, s := range services {
		services[i].Config.Data.Seeds = slices.DeleteFunc(slices.Clone(s.Config.Data.Seeds), func(seed run.Seed) bool { return owners[seed.Place] != s.Name })
	}
	return services
}

func runsAsRoot(c guestwire.Config) bool {
	name, _, _ := strings.Cut(c.User, ":")
	return name == "" || name == "root" || name == "0"
}

func writesTo(c guestwire.Config, volume string) bool {
	return slices.ContainsFunc(c.Data.Views, func(v run.View) bool { return v.Volume == volume && !v.ReadOnly })
}

// listOwnedVolumes returns the volumes that belong to the program's user if they start empty. Root
// leaves a shared volume to another service that writes to it.
func listOwnedVolumes(c guestwire.Config, all []run.Volume) []run.Volume {
	return slices.DeleteFunc(slices.Clone(all), func(v run.Volume) bool { return c.Member != nil && (runsAsRoot(c) || !writesTo(c, v.Path)) })
}
