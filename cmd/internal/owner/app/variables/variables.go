// Package variables seals and opens the variables of instances and the commands of their jobs, and gives their keys to the nodes.
//
// A spec that has an ID has sealed values. A spec for a new instance has plain ones, until package edit signs it.
// Only the owner's own key opens a value.
package variables

import (
	"crypto/ed25519"
	"fmt"
	"maps"
	"sync"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/crdt/variable"
	"github.com/formthefog/formation/internal/lists"
)

// knownKeys has the variable.Key of each variable.Sealed that a client has sealed or opened.
type knownKeys struct{ sync.Map }

// Sealer seals the variables of one instance.
type Sealer struct {
	c         *client.Client
	key       ed25519.PrivateKey
	recipient stmt.Key
	instance  string
}

// NewSealer returns the Sealer for the instance with this ID. s is its spec, or the one that is about to create it.
func NewSealer(c *client.Client, id string, s *appspec.Spec) (*Sealer, error) {
	key, err := c.Key()
	if err != nil {
		return nil, err
	}
	w := &Sealer{c: c, key: key, instance: id}
	switch {
	case s.Grant == nil:
		w.recipient, err = c.Owner()
	case s.ID == id:
		w.recipient = s.Grant.Key
	default:
		w.recipient = instancekey.Derive(key, id).Public()
	}
	if err == nil {
		_, _, err = variable.Seal(key, w.recipient, id, "", "") // only the recipient can make it fail
	}
	return w, err
}

// Seal returns env with the named variables sealed, unless they are form's own or sealed already. A value that
// equals the one in before keeps its box, so that it makes no release.
func (w *Sealer) Seal(env, before map[string]string, isNamed func(name string) bool) map[string]string {
	env = maps.Clone(env)
	for _, name := range appinfo.ListPlainVariables(env) {
		if isNamed(name) {
			env[name] = w.sealValue(name, env[name], before[name])
		}
	}
	return env
}

// sealValue returns the text of a box with this value, which is before if that is one.
func (w *Sealer) sealValue(name, value, before string) string {
	if was, _, err := open(w.c, variable.Sealed{Instance: w.instance, Name: name, Text: before}); err == nil && was == value {
		return before
	}
	sealed, key, _ := variable.Seal(w.key, w.recipient, w.instance, name, value) // NewSealer has tried the recipient
	client.State[knownKeys](w.c).Store(sealed, key)
	return sealed.Text
}

// All names every variable for Seal.
func All(string) bool { return true }

// SealNew seals all variables and jobs of a spec that au is about to create, and gives it the ID that it will get.
func SealNew(c *client.Client, au *crdt.Author, s *appspec.Spec) error {
	id, err := au.NextID(*s)
	if err != nil {
		return err
	}
	s.ID = ""
	w, err := NewSealer(c, id, s)
	if err != nil {
		return err
	}
	s.ID, s.Env, s.Jobs = id, w.Seal(s.Env, nil, All), w.SealJobs(s.Jobs, nil, true)
	return nil
}

func open(c *client.Client, v variable.Sealed) (value string, k variable.Key, err error) {
	known := client.State[knownKeys](c)
	if key, has := known.Load(v); has {
		value, err = v.Open(key.(variable.Key))
		return value, key.(variable.Key), err
	}
	key, err := c.Key()
	if err != nil {
		return "", k, err
	}
	if value, k, err = v.OpenAs(key); err != nil {
		value, k, err = v.OpenAs(instancekey.Derive(key, v.Instance).Identity())
	}
	if err == nil {
		known.Store(v, k)
	}
	return value, k, err
}

// Open returns the variables of the instance with this ID in plain text.
func Open(c *client.Client, id string, env map[string]string) (_ map[string]string, err error) {
	env = maps.Clone(env)
	for _, v := range variable.ListSealed(id, env) {
		if env[v.Name], _, err = open(c, v); err != nil {
			return nil, fmt.Errorf("instance %s: %w", id, err)
		}
	}
	return env, nil
}

// Reveal returns a spec to show or to compare, in which only those variables are sealed that the caller cannot open.
func Reveal(c *client.Client, s appspec.Spec) appspec.Spec {
	s.Env = maps.Clone(s.Env)
	for _, v := range variable.ListSealed(s.ID, s.Env) {
		if value, _, err := open(c, v); err == nil {
			s.Env[v.Name] = value
		}
	}
	s.Jobs, _ = OpenJobs(c, s.ID, s.Jobs) // the others stay sealed
	return s
}

// RevealIn opens the variables and the jobs of the caller's own instance. It asks for no password.
func RevealIn(c *client.Client, i api.Instance) api.Instance {
	if len(i.Spec.SealedEnv)+len(i.Spec.Jobs) == 0 || !c.IsOwn(i.Owner) || !c.HasKeyAtHand() {
		return i
	}
	i.Spec.Env, i.Spec.SealedEnv = api.SplitVariables(Reveal(c, appspec.Spec{ID: i.ID, Env: i.Spec.AllVariables()}).Env)
	i.Spec.Jobs = lists.Map(i.Spec.Jobs, func(j api.Job) api.Job { return RevealJob(c, i.ID, j) })
	return i
}
