package backup

import (
	"fmt"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/internal/protocol/domain"
)

// ListMissing names the settings of a Manifest.Spec that an instance lacks, or has with another value.
func ListMissing(saved, now crdt.Spec) (list []string) {
	addIf := func(differs bool, format string, args ...any) {
		if differs {
			list = append(list, fmt.Sprintf(format, args...))
		}
	}
	for _, r := range domain.Rules(saved.Domains) {
		addIf(domain.Index(domain.Rules(now.Domains), r.Address()) < 0, "the domain %s", r.Address())
	}
	for _, name := range slices.Sorted(maps.Keys(saved.Jobs)) {
		was, is := saved.Jobs[name], now.Jobs[name]
		was.Added = is.Added
		addIf(!was.Equal(is), "the job %s", name)
	}
	for _, name := range slices.Sorted(maps.Keys(saved.Env)) {
		value, has := now.Env[name]
		addIf(!has || value != saved.Env[name], "the variable %s", name)
	}
	for _, name := range slices.Sorted(maps.Keys(saved.Labels)) {
		addIf(name != crdt.HostsLabel && now.Labels[name] != saved.Labels[name], "the label %s", name)
	}
	for _, port := range policy.PublicPorts(&saved) {
		addIf(!policy.IsPublic(&now, port.Proto, port.Number), "the public port %d", port.Number)
	}
	addIf(saved.Region != "" && saved.Region != now.Region, "the region %s", saved.Region)
	addIf(saved.Replicate != "" && (saved.Replicate != now.Replicate || saved.Copies != now.Copies), "its copies (%s)", saved.Replicate)
	addIf(saved.Replicas > now.Replicas, "its number of replicas (%d)", saved.Replicas)
	addIf(slices.ContainsFunc(saved.SSHKeys, func(k string) bool { return !slices.Contains(now.SSHKeys, k) }), "further SSH keys")
	return list
}
