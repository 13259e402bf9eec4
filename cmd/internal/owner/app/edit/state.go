package edit

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	storerun "github.com/formthefog/formation/store/run"
)

// State is an instance as the swarm knows it, at the moment before a change.
type State struct {
	Author   *crdt.Author
	Instance api.Instance
	Spec     appspec.Spec // has no ID if the instance is new
	Secrets  []crdt.Secret
	Serving  ServingRelease

	// LoadHistory sets these.
	History release.History
	records recordSource
	// FormerSecrets are those of the release that serves. One whose value is lost has no Box.
	FormerSecrets []crdt.Secret
}

// LoadState reads an instance for a caller that signs nothing.
func LoadState(ctx context.Context, c *client.Client, i api.Instance) (*State, error) {
	au, _, err := c.LoadSpec(ctx, i)
	if err != nil {
		return nil, err
	}
	return ReadState(ctx, c, au, i)
}

// ReadState asks for the instance's status again if it matters, and i has that of another generation.
func ReadState(ctx context.Context, c *client.Client, au *crdt.Author, i api.Instance) (_ *State, err error) {
	st := &State{Author: au, Instance: i, Secrets: au.Secrets(i.ID)}
	if st.Spec, _ = client.FindSpec(au, i.ID); st.Spec.ID != "" && i.Generation != st.Spec.Generation {
		if st.Instance, err = c.API().Instance(ctx, i.ID); err != nil {
			return nil, err
		}
	}
	st.Serving = FindServingRelease(st.Instance, st.Spec)
	return st, nil
}

// LoadHistory reads the instance's records, once.
func LoadHistory(ctx context.Context, c *client.Client, st *State) (err error) {
	if st.History != nil {
		return nil
	}
	if st.records, err = loadRecords(ctx, c, st.Author, st.Spec.ID); err != nil {
		return err
	}
	records := st.Author.Records(st.Spec.ID)
	var unnamed []crdt.Secret
	if len(st.Serving.Secrets) > 0 {
		if unnamed, err = readReplacedSecrets(c, st.Spec.ID); err != nil {
			return err
		}
	}
	st.FormerSecrets = st.Serving.findSecrets(st.Secrets, release.KeptValues(records), append(unnamed, st.Author.FormerSecrets(st.Spec.ID)...))
	st.History = release.ReadHistory(records, st.Spec, release.ChangedSecrets(st.FormerSecrets, st.Secrets))
	return nil
}

// Serving is the release that an instance's users get: its latest one, unless the nodes have undone that.
type Serving struct {
	Spec    appspec.Spec
	Secrets []crdt.Secret
	// Lacking are the secrets whose values neither a record nor this machine has, named as by storerun.NeededSecret.
	Lacking []string
}

// LoadServing returns the release that serves for one of an author's instances. i needs only its ID.
func LoadServing(ctx context.Context, c *client.Client, au *crdt.Author, i api.Instance) (Serving, error) {
	if spec, _ := client.FindSpec(au, i.ID); !spec.HasFallback() {
		return Serving{Spec: spec, Secrets: au.Secrets(i.ID)}, nil
	}
	st, err := ReadState(ctx, c, au, i)
	if err != nil {
		return Serving{}, err
	}
	if !st.Serving.Undone {
		return Serving{Spec: st.Spec, Secrets: st.Secrets}, nil
	}
	err = LoadHistory(ctx, c, st)
	return newServing(st.Serving.Spec, st.FormerSecrets), err
}

func newServing(spec appspec.Spec, secrets []crdt.Secret) Serving {
	out := Serving{Spec: spec}
	for _, s := range secrets {
		if len(s.Box) == 0 {
			out.Lacking = append(out.Lacking, storerun.NeededSecret(s.Name, s.Env))
		} else {
			out.Secrets = append(out.Secrets, s)
		}
	}
	return out
}

// RequireSecrets fails if a value is lacking.
func (s Serving) RequireSecrets() error {
	if len(s.Lacking) == 0 {
		return nil
	}
	return usererr.Errorf(api.ExitFailed, "a later release of %s replaced secrets that the earlier one needs, and the swarm has no record of their values: %s",
		s.Spec.Name, strings.Join(storerun.DescribeSecrets(s.Lacking), ", ")).
		Hint("run this command on the machine that shipped the later release").
		Hint("or set the earlier values again, with {form secret set}, {form ship --env-file} or {form up}")
}

// findFallback returns the index in the history of the release that serves in place of the latest one, or -1.
func (st *State) findFallback() int {
	if !st.Serving.IsFallback {
		return -1
	}
	at := len(st.History) - 2
	for at >= 0 && st.History.HasFailed(at) {
		at--
	}
	if at < 0 || !release.RunsSame(st.History[at].Spec, st.Serving.Spec) {
		return st.History.FindLast(st.Serving.Spec)
	}
	return at
}

// DescribeRelease returns the release at an index of the history, without its changes.
func (st *State) DescribeRelease(at int) ReleaseRecord {
	r := st.History[at]
	out := ReleaseRecord{Number: r.Number, State: ReleaseEarlier, Pack: r.Spec.Pack, Verb: r.Verb, Changes: []release.Change{}}
	if r.Verb != "" {
		device, _ := client.FindDevice(st.Author, r.Author)
		out.Time, out.Author, out.AuthorName = new(r.Time.Truncate(time.Second)), r.Author, device.Name
	}
	switch isLatest := at == len(st.History)-1; {
	case at == st.findFallback(), isLatest && !st.Serving.IsFallback:
		out.State = ReleaseCurrent
	case isLatest && st.Serving.Undone:
		out.State, out.Why = ReleaseUndone, appinfo.WhyUndone(st.Instance)
	case isLatest:
		out.State = ReleaseOnTrial
	case st.History.HasFailed(at):
		out.State, out.Why = ReleaseUndone, "the next release replaced it before it had become ready"
	}
	return out
}

// ChooseRelease returns the index in the history of the release with a number, or for 0 of the last one that has
// served before the latest. It is -1 if there is none. isFallback means that the latest release has not replaced it yet.
func (st *State) ChooseRelease(number int) (at int, isFallback bool) {
	at = slices.IndexFunc(st.History, func(r crdt.Record) bool { return r.Number == number })
	switch {
	case st.Serving.IsFallback && (number == 0 || at >= 0 && at == st.findFallback()):
		return st.findFallback(), true
	case number == 0:
		return st.History.FindPrevious(st.Secrets), false
	case at < st.History.First():
		return -1, false
	}
	return at, false
}
