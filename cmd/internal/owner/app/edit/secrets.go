package edit

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"regexp"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	storerun "github.com/formthefog/formation/store/run"
)

// IsGuestSecret reports false only for the secret with the schedule of backups.
func IsGuestSecret(name string) bool { return name != appspec.BackupsSecret }

// BindSchedule makes a schedule that of an instance, and checks it.
func BindSchedule(c *client.Client, s backup.Schedule, i api.Instance) (backup.Schedule, error) {
	key, err := c.Key()
	if err != nil {
		return s, err
	}
	indexKey := series.DeriveKey(key, i.ID)
	s.Instance, s.Key = i.ID, indexKey[:]
	return s, s.Check()
}

// CheckSecret fails if a name or a value cannot be a secret, or with env a variable.
func CheckSecret(key string, value []byte, env bool) error {
	return cmp.Or(refuseReservedSecret(key), checkSecretForm(key, value, env))
}

// Check is CheckSecret that also accepts the parts that form itself has made.
func (s Secret) Check() error {
	if storerun.IsVariablesSecret(s.Name) && (s.Env || s.Remove) || storerun.PrivateArchiveOf(s.Name) != "" {
		return checkSecretForm(s.Name, s.Value, false)
	}
	return CheckSecret(s.Name, s.Value, s.Env)
}

func checkSecretForm(key string, value []byte, env bool) error {
	switch {
	case !appspec.SecretName(key):
		return usererr.Errorf(api.ExitUsage, "%.80q is not a valid secret name", key).
			Hint("use 1 to %d letters, digits, _ . and -, and do not start with . or -", appspec.MaxSecretName)
	case !IsGuestSecret(key):
		return usererr.Errorf(api.ExitUsage, "the secret %s is reserved for the schedule of backups", key).Hint("choose another name")
	case len(value) > crdt.MaxSecretValue:
		return usererr.Errorf(api.ExitUsage, "the value is longer than %d bytes", crdt.MaxSecretValue)
	case env && !VariableName.MatchString(key):
		return usererr.Errorf(api.ExitUsage, "%q is not a valid variable name; use letters, digits and _, and do not start with a digit", key)
	case env && bytes.IndexByte(value, 0) >= 0:
		return usererr.Errorf(api.ExitUsage, "a variable's value cannot contain a zero byte")
	}
	return nil
}

// VariableName matches the names that an environment variable may have.
var VariableName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

// rebindSchedule returns the value of an inherited schedule for its new instance.
func rebindSchedule(c *client.Client, inherited Secret, i api.Instance) ([]byte, error) {
	s, err := backup.ParseSchedule(inherited.Value, inherited.ScheduleOf)
	if err == nil {
		s.Restored = time.Time{} // no data follows
		s, err = BindSchedule(c, s, i)
	}
	if err != nil {
		return nil, err
	}
	return json.Marshal(s)
}

// Secret is a secret that a ship sets or removes.
type Secret struct {
	Name  string
	Value []byte
	Env   bool // also pass it to the entrypoint as a variable
	// Remove deletes the instance's secret of this name, if its Env setting is the same.
	Remove bool

	Password   string     // set by ship.SitePasswordSecret
	ScheduleOf string     // the other instance whose schedule of backups this is
	frame      seal.Frame // of an earlier value, which returns with its sum
}

// CountSecrets counts the secrets that list sets, not those that it removes.
func CountSecrets(list []Secret) int {
	return lists.Count(list, func(s Secret) bool { return !s.Remove })
}

// SealAll signs the secrets that differ from the instance's. A new instance has no recipients yet;
// see await.SecretDelivery.
func (p *SecretWriter) SealAll(list []Secret) (raws [][]byte, err error) {
	have := p.Author.Secrets(p.Instance.ID)
	for _, name := range ObsoleteSecrets(have, list) {
		more, err := p.Author.RemoveSecret(p.Instance.ID, name)
		if err != nil {
			return nil, err
		}
		raws = append(raws, more...)
	}
	for _, c := range list {
		if c.Remove || IsGuestSecret(c.Name) && c.IsCurrent(have, p.Key) { // a node may lack the schedule, and no replica waits for it
			continue
		}
		if c.ScheduleOf != "" {
			if c.Value, err = rebindSchedule(p.Client, c, p.Instance); err != nil {
				return nil, err
			}
		}
		more, err := p.SealValue(c)
		if err != nil {
			return nil, err
		}
		raws = append(raws, more...)
	}
	return raws, nil
}

// IsCurrent reports whether have already matches c, so that nothing needs signing.
func (c Secret) IsCurrent(have []crdt.Secret, key ed25519.PrivateKey) bool {
	at := slices.IndexFunc(have, func(o crdt.Secret) bool { return o.Name == c.Name })
	if c.Remove {
		return at < 0 || !have[at].Env
	}
	if at < 0 || have[at].Env != c.Env {
		return false
	}
	old, err := seal.Open(key, have[at].Box, have[at].Sum)
	return err == nil && bytes.Equal(old.Value(), c.Value)
}

// SignSecrets signs a ship's secrets for an instance that au knows. fresh means that the instance
// has not been submitted yet.
func SignSecrets(ctx context.Context, c *client.Client, au *crdt.Author, inst string, fresh bool, list []Secret) ([][]byte, error) {
	if len(list) == 0 {
		return nil, nil
	}
	key, err := c.Key()
	if err != nil || stmt.KeyOf(key) != au.Owner() { // the plan of a limited key changes no secret
		return nil, err
	}
	p := &SecretWriter{Client: c, Instance: api.Instance{ID: inst, Owner: au.Owner()}, Key: key, Author: au}
	if !fresh {
		if p.Instance, err = c.API().Instance(ctx, inst); err != nil {
			return nil, err
		}
		if p.Nodes, err = p.findRecipients(ctx); err != nil {
			return nil, err
		}
	}
	return p.SealAll(list)
}

// ObsoleteSecrets names the secrets of an instance that shipping list removes. These include
// the last parts of a bundle that has shrunk.
func ObsoleteSecrets(have []crdt.Secret, list []Secret) (names []string) {
	bundled := slices.ContainsFunc(list, func(c Secret) bool { return c.Env && storerun.IsVariablesSecret(c.Name) })
	for _, s := range have {
		at := slices.IndexFunc(list, func(c Secret) bool { return c.Name == s.Name })
		if at >= 0 && list[at].Remove && list[at].Env == s.Env || at < 0 && bundled && s.Env && storerun.IsVariablesSecret(s.Name) {
			names = append(names, s.Name)
		}
	}
	return names
}
