package backup

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/config"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm/guest"
	storerun "github.com/formthefog/formation/store/run"
)

// The values of Settings.Hosts.
const (
	HostsNamed = crdt.HostsNamed // those in Settings.Operators
	HostsAny   = "any"
)

// Describe returns the manifest of a backup, without the secrets that the instance has. It omits
// the delegates: a backup must not give back a right that the owner has revoked since. It also omits the
// schedule of backups, whose credentials a copy must not get.
func Describe(s crdt.Spec, slot int) Manifest {
	labels, env := maps.Clone(s.Labels), maps.Clone(s.Env)
	maps.DeleteFunc(labels, func(k, _ string) bool { return strings.HasPrefix(k, config.ReservedLabel) })
	for _, k := range []string{guest.VolumesVariable, guest.VolumesCommand, guest.VolumesSource} {
		delete(env, k)
	}
	hosts := s.Labels[crdt.HostsLabel]
	if s.AnyHost {
		hosts = HostsAny
	}
	return Manifest{
		Name: s.Name, Slot: slot, Made: time.Now().UTC().Truncate(time.Second), Pack: s.Pack, Replicas: s.Replicas, Env: env,
		Settings: &Settings{
			Labels: labels, Region: s.Region, SSHKeys: s.SSHKeys, Operators: s.Operators, Hosts: hosts, Voters: len(s.Voters), SecretNames: slices.Clone(s.HeldFor),
			Replicate: s.Replicate, Copies: s.Copies, Jobs: s.Jobs, JobsPaused: s.JobsPaused, Domains: s.Domains,
		},
	}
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

// Encode returns the manifest with its secrets, for a backup that has disks.
func (m Manifest) Encode() ([]byte, error) {
	if m.Version = VersionDisk; m.DiskBytes > 0 {
		m.Version = VersionSystem
	}
	return json.Marshal(m.stored())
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
	if m.Version < VersionFiles || m.Version > VersionSystem {
		return Manifest{}, fmt.Errorf("it has version %d, and this form reads %d to %d: use a newer form", m.Version, VersionFiles, VersionSystem)
	}
	if (m.Version == VersionSystem) != (m.DiskBytes > 0) || m.NoVolumes && m.DiskBytes == 0 {
		return Manifest{}, fmt.Errorf("%w: its manifest does not fit version %d", ErrDamaged, m.Version)
	}
	return m, nil
}
