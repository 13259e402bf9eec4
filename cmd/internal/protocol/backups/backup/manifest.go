package backup

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/fence"
	storerun "github.com/formthefog/formation/store/run"
)

// The values of Settings.Hosts.
const (
	HostsNamed = appspec.HostsNamed // those in Settings.Operators
	HostsAny   = "any"
)

// Describe returns the manifest of a backup, without the secrets that the instance has.
func Describe(s appspec.Spec, slot int) Manifest {
	labels, env := withoutMarks(s)
	needed := slices.Clone(s.HeldFor)
	if s.Labels[sitepass.Label] != "" && !slices.Contains(needed, sitepass.SecretName) {
		needed = append(needed, sitepass.SecretName)
	}
	if !s.Fence.Network().IsZero() && s.Labels[fence.Label] != "" {
		labels[fence.Label] = fence.Kept // a reader that ignores Whole thus restores an instance without a network
	}
	hosts := s.Labels[appspec.HostsLabel]
	if s.AnyHost {
		hosts = HostsAny
	}
	return Manifest{
		Name: s.Name, Instance: s.ID, Slot: slot, Made: time.Now().UTC().Truncate(time.Second), Pack: s.Pack, Replicas: s.Replicas, Env: env,
		Settings: &Settings{
			Whole: &s, Labels: labels, Region: s.Region, SSHKeys: s.SSHKeys, Operators: s.Operators, Hosts: hosts, Voters: len(s.Voters), SecretNames: needed,
			Replicate: s.Replicate, Copies: s.Copies, Jobs: s.Jobs, JobsPaused: s.JobsPaused, Domains: s.Domains,
		},
	}
}

// withoutMarks returns copies of a spec's labels and variables, without those that a restore derives anew.
func withoutMarks(s appspec.Spec) (labels, env map[string]string) {
	labels, env = maps.Clone(s.Labels), maps.Clone(s.Env)
	maps.DeleteFunc(labels, func(k, v string) bool {
		return strings.HasPrefix(k, nodelabel.Reserved) || k == fence.OlderLabel && v == fence.OlderValue
	})
	for _, k := range []string{guestwire.VolumesVariable, guestwire.VolumesCommand, guestwire.VolumesSource} {
		delete(env, k)
	}
	return labels, env
}

// Spec returns the spec of the instance, as far as the backup has it. Of the reserved labels, it has only that of
// named hosts. Nobody has signed it.
func (m Manifest) Spec() (s appspec.Spec) {
	saved := cmp.Or(m.Settings, &Settings{})
	if saved.Whole != nil {
		s = *saved.Whole
	} else {
		s = saved.specFromParts(m.Env)
	}
	s.ID, s.Name, s.Pack, s.Replicas = m.Instance, m.Name, m.Pack, max(m.Replicas, 1)
	if m.LacksItsFence() {
		s.Fence = fence.Closed
	}
	s.Labels, s.Env = withoutMarks(s)
	if saved.Hosts == HostsNamed {
		labels := map[string]string{appspec.HostsLabel: HostsNamed}
		maps.Copy(labels, s.Labels)
		s.Labels = labels
	}
	return s
}

// ListMissing names the settings of a Manifest.Spec that an instance lacks, or has with another value.
func ListMissing(saved, now appspec.Spec) (list []string) {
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
		addIf(name != appspec.HostsLabel && now.Labels[name] != saved.Labels[name], "the label %s", name)
	}
	now.Private = false // the owner's word, which a restore does not change
	for _, port := range reach.PublicPorts(&saved) {
		addIf(!reach.IsPublic(&now, port.Proto, port.Number), "the public port %d", port.Number)
	}
	addIf(saved.Region != "" && saved.Region != now.Region, "the region %s", saved.Region)
	addIf(saved.Replicate != "" && (saved.Replicate != now.Replicate || saved.Copies != now.Copies), "its copies (%s)", saved.Replicate)
	addIf(saved.Replicas > now.Replicas, "its number of replicas (%d)", saved.Replicas)
	addIf(slices.ContainsFunc(saved.SSHKeys, func(k string) bool { return !slices.Contains(now.SSHKeys, k) }), "further SSH keys")
	return list
}

// HasData reports whether the backup has volumes or a disk.
func (m Manifest) HasData() bool { return !m.NoVolumes || m.DiskBytes > 0 }

// ListNames returns the name of an instance with these variables, and those of the other services in its VM.
func ListNames(instance string, env map[string]string) []string {
	all := []string{instance}
	for _, s := range names.Services(instance, env) {
		if s.Instance != "" && s.Instance != instance {
			all = append(all, s.Instance)
		}
	}
	return all
}

// WithPassword replaces the site's password among the secrets of a release by the present one, which may be nil.
func WithPassword(secrets []Secret, present []byte) []Secret {
	secrets = slices.DeleteFunc(secrets, func(s Secret) bool { return s.Name == sitepass.SecretName })
	if present != nil {
		secrets = append(secrets, Secret{Name: sitepass.SecretName, Value: present})
	}
	return secrets
}

// AddSecrets adds the names of secrets to a manifest from Describe, and with withValues the secrets
// themselves. An error means only that Settings.Variables is incomplete.
func (m *Manifest) AddSecrets(secrets []Secret, withValues bool) error {
	bundle := map[string][]byte{}
	for _, s := range secrets {
		if s.Env && storerun.IsVariablesSecret(s.Name) {
			bundle[s.Name] = s.Value
		}
		if name := storerun.NeededSecret(s.Name, s.Env); !slices.Contains(m.Settings.SecretNames, name) {
			m.Settings.SecretNames = append(m.Settings.SecretNames, name)
		}
		if withValues {
			m.Secrets = append(m.Secrets, s)
		}
	}
	variables, err := storerun.UnpackVariables(bundle)
	for _, entry := range variables {
		name, _, _ := strings.Cut(entry, "=")
		m.Settings.Variables = append(m.Settings.Variables, name)
	}
	return err
}

// Encode returns the manifest with its secrets, for a scheduled backup.
func (m Manifest) Encode() ([]byte, error) {
	if m.Version = VersionDisk; m.DiskBytes > 0 {
		m.Version = VersionSystem
	} else if m.NoVolumes {
		m.Version = VersionSettings
	}
	return m.marshal()
}

func (m Manifest) marshal() (_ []byte, err error) {
	s := storedManifest{Manifest: m, Secrets: m.Secrets, Schedule: m.Schedule}
	if m.Confidential != nil {
		s.Signed = &m.Confidential.signed
	}
	if m.Settings != nil && m.Settings.Whole != nil {
		// A delegate can sign a spec that has no encoding. That must not end the backups, and Settings has the essentials.
		if s.Whole, err = crdt.EncodeSpec(*m.Settings.Whole); err != nil && !errors.Is(err, stmt.ErrInvalid) {
			return nil, err
		}
	}
	return json.Marshal(s)
}

// DecodeManifest reads a manifest with its secrets.
func DecodeManifest(text []byte) (Manifest, error) {
	var stored storedManifest
	if err := json.Unmarshal(text, &stored); err != nil {
		return Manifest{}, fmt.Errorf("%w: its manifest: %w", ErrDamaged, err)
	}
	m := stored.Manifest
	if m.Secrets = stored.Secrets; m.Confidential != nil && stored.Signed != nil {
		m.Confidential.signed = *stored.Signed
	}
	if m.Version < VersionDisk || m.Version > VersionSettings {
		return Manifest{}, fmt.Errorf("it has version %d, and this form reads %d to %d: use the form that has made it", m.Version, VersionDisk, VersionSettings)
	}
	if (m.Version == VersionSystem) != (m.DiskBytes > 0) || (m.Version == VersionSettings) == m.HasData() {
		return Manifest{}, fmt.Errorf("%w: its manifest does not fit version %d", ErrDamaged, m.Version)
	}
	if m.Schedule = stored.Schedule; m.Settings != nil && stored.Whole != nil {
		spec, err := crdt.DecodeSpec(stored.Whole)
		if err != nil {
			return Manifest{}, fmt.Errorf("%w: its manifest: %v", ErrDamaged, err)
		}
		m.Settings.Whole = &spec
	}
	return m, nil
}
