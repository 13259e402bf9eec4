package client

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	storerun "github.com/formthefog/formation/store/run"
	"github.com/formthefog/formation/store/whole"
)

// The shared state has only the current value of a secret. After an undo the app runs with earlier
// values, and rollbacks, tasks and copies need those too. So the machine that ships a release keeps
// the values that it replaces, still encrypted, until the instance's next release.

type replacedSecret struct {
	Sum []byte `json:"sum"`
	Box []byte `json:"box"`
}

func (c *Client) replacedSecretsFile(instance string) string {
	return filepath.Join(c.cfg.Store.Dir+"-replaced-secrets", instance)
}

func (c *Client) readReplacedSecrets(instance string) (kept []replacedSecret, err error) {
	if c.cfg.Store == nil {
		return nil, nil
	}
	path := c.replacedSecretsFile(instance)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err == nil {
		err = json.Unmarshal(data, &kept)
	}
	if err != nil {
		return nil, fmt.Errorf("read the secrets of the previous release: %w; to go on without them, delete %s", err, path)
	}
	return kept, nil
}

// keepReplacedSecrets keeps the values that a fallback names, and forgets all others. had are the
// instance's secrets before the release.
func (c *Client) keepReplacedSecrets(instance string, wanted []crdt.FormerSecret, had []crdt.Secret) error {
	if len(wanted) == 0 {
		return c.forgetReplacedSecrets(instance)
	}
	kept, err := c.readReplacedSecrets(instance)
	if err != nil {
		return err
	}
	for _, s := range had {
		if !slices.ContainsFunc(kept, func(k replacedSecret) bool { return bytes.Equal(k.Sum, s.Sum[:]) }) {
			kept = append(kept, replacedSecret{s.Sum[:], s.Box})
		}
	}
	data, err := json.Marshal(slices.DeleteFunc(kept, func(k replacedSecret) bool {
		return !slices.ContainsFunc(wanted, func(w crdt.FormerSecret) bool { return bytes.Equal(w.Sum, k.Sum) })
	}))
	if err != nil {
		return err
	}
	path := c.replacedSecretsFile(instance)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return whole.Write(path, data, 0o600)
}

func (c *Client) forgetReplacedSecrets(instance string) error {
	if c.cfg.Store == nil {
		return nil
	}
	if err := os.Remove(c.replacedSecretsFile(instance)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// formerSecrets turns an instance's current secrets into those from before its release. lacking has
// the ones whose values this machine does not have, named as by storerun.NeededSecret.
func (c *Client) formerSecrets(au *crdt.Author, instance string, changed []crdt.FormerSecret) (all []crdt.Secret, lacking []string, err error) {
	current := au.Secrets(instance)
	if len(changed) == 0 {
		return current, nil, nil
	}
	kept, err := c.readReplacedSecrets(instance)
	if err != nil {
		return nil, nil, err
	}
	for _, s := range au.FormerSecrets(instance) {
		kept = append(kept, replacedSecret{s.Sum[:], s.Box})
	}
	for _, s := range current {
		kept = append(kept, replacedSecret{s.Sum[:], s.Box})
		if !slices.ContainsFunc(changed, func(f crdt.FormerSecret) bool { return f.Name == s.Name }) {
			all = append(all, s)
		}
	}
	for _, f := range changed {
		at := slices.IndexFunc(kept, func(k replacedSecret) bool { return bytes.Equal(k.Sum, f.Sum) })
		switch {
		case len(f.Sum) == 0: // the release has added it
		case at < 0:
			lacking = append(lacking, storerun.NeededSecret(f.Name, f.Env))
		default:
			all = append(all, crdt.Secret{Name: f.Name, Env: f.Env, Sum: [32]byte(f.Sum), Box: kept[at].Box})
		}
	}
	slices.SortFunc(all, func(a, b crdt.Secret) int { return strings.Compare(a.Name, b.Name) })
	return all, lacking, nil
}

// requireFormerSecrets is formerSecrets for a caller that cannot do without any.
func (c *Client) requireFormerSecrets(au *crdt.Author, spec crdt.Spec) ([]crdt.Secret, error) {
	all, lacking, err := c.formerSecrets(au, spec.ID, spec.Fallback.Secrets)
	if len(lacking) > 0 {
		return nil, usererr.Errorf(api.ExitFailed, "the latest release of %s replaced secrets that the previous one needs, and this machine lacks their values: %s",
			spec.Name, strings.Join(storerun.DescribeSecrets(lacking), ", ")).
			Hint("run this command on the machine that shipped that release").
			Hint("or set the earlier values again, with form secret set, form ship --env-file or form up")
	}
	return all, err
}
