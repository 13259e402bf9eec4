package main

import (
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/form/internal/kit"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/config"
	"github.com/formthefog/formation/cmd/internal/packer"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// shipOverrides holds the validated settings that a ship makes outside the pack.
type shipOverrides struct {
	replicas int // 0 means the pack's
	env      mapEdits
	labels   mapEdits
	region   *string // nil means no change
	sshKeys  []string
	voters   voterChoice
	secrets  []client.Secret
}

// mapEdits are the changes that K=V and K- flags make to a map.
type mapEdits struct {
	set  map[string]string
	drop []string
}

// applyTo returns an edited copy of old.
func (e mapEdits) applyTo(old map[string]string) map[string]string {
	out := maps.Clone(old)
	if out == nil {
		out = map[string]string{}
	}
	for _, k := range e.drop {
		delete(out, k)
	}
	maps.Copy(out, e.set)
	return out
}

// readShipOverrides validates every flag, before anything is built or dialled.
func (a *app) readShipOverrides(o shipOptions) (w shipOverrides, err error) {
	if o.given("replicas") && (o.replicas < 1 || o.replicas > crdt.MaxReplicas) {
		return w, usererr.Errorf(api.ExitUsage, "--replicas: %d is not between 1 and %d", o.replicas, crdt.MaxReplicas)
	}
	if err := waitFlag(o.wait).check(); err != nil {
		return w, err
	}
	if o.keepDisk && o.newDisk {
		return w, usererr.Errorf(api.ExitUsage, "--keep-disk and --new-disk cannot be combined")
	}
	if o.hold < 0 {
		return w, usererr.Errorf(api.ExitUsage, "--hold: %s is negative", o.hold)
	}
	if err := packer.CheckName(o.name); err != nil {
		return w, err
	}
	w.replicas = o.replicas
	if w.env, err = parseEdits("--env", o.env, checkEnv); err != nil {
		return w, err
	}
	if w.labels, err = parseEdits("--label", o.labels, checkLabel); err != nil {
		return w, err
	}
	if len(o.region) > maxRegion {
		return w, usererr.Errorf(api.ExitUsage, "--region has %d bytes; the limit is %d", len(o.region), maxRegion)
	}
	if o.given("region") {
		w.region = &o.region
	}
	if w.voters, err = parseVoters(o.voters, o.given("voters")); err != nil {
		return w, err
	}
	if w.sshKeys, err = a.extraSSHKeys(o.sshKeys); err != nil {
		return w, err
	}
	if err := w.validate(o.name); err != nil {
		return w, err
	}
	// Read the secrets last, because this may prompt on the terminal.
	w.secrets, err = a.readSecrets(o.secrets)
	return w, err
}

// validate signs a trial spec with a throwaway key. This finds settings that do not fit into a
// statement before anything is built.
func (w shipOverrides) validate(name string) error {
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
	spec := crdt.Spec{Name: name, SSHKeys: w.sshKeys}
	w.applyFlags(&spec)
	if _, _, err = au.Create(spec); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// maxRegion is the longest region a node may have, in bytes.
const maxRegion = 63

func checkEnv(k, v string) error {
	switch {
	case !client.VariableName.MatchString(k):
		return fmt.Errorf("%q is not a valid variable name; use letters, digits and _, and do not start with a digit", k)
	case strings.ContainsRune(v, 0):
		return fmt.Errorf("the value of %s contains a zero byte", k)
	}
	return nil
}

// checkLabel refuses a label that no node could have.
func checkLabel(k, v string) error {
	_, err := config.ParseLabels([]string{k + "=" + v})
	return err
}

// parseEdits parses K=V, and K- to remove K.
func parseEdits(flag string, list []string, check func(k, v string) error) (mapEdits, error) {
	e := mapEdits{set: map[string]string{}}
	for _, w := range list {
		k, v, set := strings.Cut(w, "=")
		if !set {
			var ok bool
			if k, ok = strings.CutSuffix(w, "-"); !ok || k == "" {
				return e, usererr.Errorf(api.ExitUsage, "%s %q is neither K=V nor K- (to remove K)", flag, w)
			}
			e.drop = append(e.drop, k)
			continue
		}
		if err := check(k, v); err != nil {
			return e, usererr.Errorf(api.ExitUsage, "%s: %w", flag, err)
		}
		e.set[k] = v
	}
	return e, nil
}

// extraSSHKeys returns the keys that may log in besides the kit's own: those in the kit's
// configuration, and those in more.
func (a *app) extraSSHKeys(more []string) (out []string, err error) {
	k, err := a.loadKit()
	if err != nil {
		return nil, err
	}
	for _, s := range append(slices.Clone(k.SSHKeys), more...) {
		lines, err := readSSHKeys(s)
		if err != nil {
			return nil, err
		}
		out = append(out, lines...)
	}
	return out, nil
}

func (a *app) ownSSHKey() (string, error) {
	key, err := a.openKey()
	if err != nil {
		return "", err
	}
	own, err := kit.SSHKey(key)
	if err != nil {
		return "", err
	}
	return kit.AuthorizedKey(own)
}

// readSSHKeys accepts one public key, or the name of a file of keys.
func readSSHKeys(s string) ([]string, error) {
	if key, err := kit.ParseAuthorizedKey(s); err == nil {
		return []string{key}, nil
	}
	b, err := os.ReadFile(s)
	if err != nil {
		if errors.Is(err, fs.ErrNotExist) {
			return nil, usererr.Errorf(api.ExitUsage, "SSH key %q is neither a public key nor a file", s)
		}
		return nil, fmt.Errorf("SSH key: %w", err)
	}
	var out []string
	for l := range strings.SplitSeq(string(b), "\n") {
		if l = strings.TrimSpace(l); l == "" || strings.HasPrefix(l, "#") {
			continue
		}
		if strings.Contains(l, "PRIVATE KEY") {
			return nil, usererr.Errorf(api.ExitUsage, "%s is a private key, and must not leave this machine", s).Hint("use its public key: %s.pub", s)
		}
		key, err := kit.ParseAuthorizedKey(l)
		if err != nil {
			return nil, usererr.Errorf(api.ExitUsage, "%s: %w", s, err)
		}
		out = append(out, key)
	}
	return out, nil
}

// apply writes the pack and the overrides into a spec. An update keeps the settings that it does
// not mention, except the SSH keys: each ship replaces them, or a key that was removed from the kit
// could log in for ever.
func (w shipOverrides) apply(s *crdt.Spec, id cid.Cid, root *store.Root, update bool) {
	setSpecPack(s, id, root)
	s.Phase = crdt.PhaseRunning
	switch {
	case root.Run.Replicas > 0:
		s.Replicas = root.Run.Replicas
	case !update || s.Replicas == 0:
		s.Replicas = defaultReplicas
		if len(root.Run.Volumes) > 0 {
			s.Replicas = 1 // two replicas would be two separate databases
		}
	}
	w.applyFlags(s)
	s.SSHKeys = w.sshKeys
}

// setSpecPack writes a pack and its settings into a spec, except the number of replicas.
func setSpecPack(s *crdt.Spec, id cid.Cid, root *store.Root) {
	s.Pack = id.String()
	s.VCPU, s.MemoryBytes, s.DiskBytes = root.Run.VCPU, root.Run.MemoryBytes, root.Run.HostDisk()
	s.Labels = maps.Clone(s.Labels)
	delete(s.Labels, plan.VolumesLabel)
	if len(root.Run.Volumes) > 0 {
		if s.Labels == nil {
			s.Labels = map[string]string{}
		}
		s.Labels[plan.VolumesLabel] = plan.VolumesKept
	}
	delete(s.Labels, plan.ImagesLabel)
	if root.Run.Image != "" {
		s.Labels = mapEdits{set: map[string]string{plan.ImagesLabel: plan.ImagesRun}}.applyTo(s.Labels)
	}
	s.Partition = root.Run.Partition
	var sticky []string
	s.Expose = nil
	for _, p := range root.Run.Expose {
		port := policy.Port{Number: p.Port, Proto: p.Proto, Public: p.Public}
		s.Expose = append(s.Expose, port.String())
		if p.Sticky {
			sticky = append(sticky, policy.StickyEntry(port))
		}
	}
	s.Expose = append(s.Expose, sticky...)
	var gpus []string
	for _, g := range root.Run.GPU {
		gpus = append(gpus, fmt.Sprintf("%s:%d", g.Model, g.Count))
	}
	s.GPU = strings.Join(gpus, ",")
}

// applyFlags writes only the settings that came from flags.
func (w shipOverrides) applyFlags(s *crdt.Spec) {
	if w.replicas > 0 {
		s.Replicas = w.replicas
	}
	s.Env, s.Labels = w.env.applyTo(s.Env), w.labels.applyTo(s.Labels)
	if w.region != nil {
		s.Region = *w.region
	}
}

// authorizedKeys returns own followed by the other SSH keys, without duplicates.
func (w shipOverrides) authorizedKeys(own string) []string {
	keys := []string{own}
	for _, k := range w.sshKeys {
		if !slices.Contains(keys, k) {
			keys = append(keys, k)
		}
	}
	return keys
}
