package backup

import (
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/fence"
)

// specFromParts returns the spec of a stored backup that lacks Whole. env is that of its manifest.
func (s *Settings) specFromParts(env map[string]string) appspec.Spec {
	return appspec.Spec{
		Env: env, Labels: s.Labels, Region: s.Region, SSHKeys: s.SSHKeys, Operators: s.Operators, AnyHost: s.Hosts == HostsAny,
		Replicate: s.Replicate, Copies: s.Copies, Jobs: s.Jobs, JobsPaused: s.JobsPaused, Domains: s.Domains,
	}
}

// LacksItsFence reports whether a stored backup of a guest with a limited network lacks Whole, and so its fence. Spec
// then has a closed fence.
func (m Manifest) LacksItsFence() bool {
	return m.Settings != nil && m.Settings.Whole == nil && m.Settings.Labels[fence.OlderLabel] == fence.OlderValue
}
