package client

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/release"
	"github.com/formthefog/formation/internal/text/usererr"
	storerun "github.com/formthefog/formation/store/run"
)

// appState is an instance as the swarm knows it, at the moment before a change.
type appState struct {
	author  *crdt.Author
	inst    api.Instance
	spec    crdt.Spec // has no ID if the instance is new
	secrets []crdt.Secret
	serving servingRelease

	// loadHistory sets these.
	history release.History
	records recordSource
	// formerSecrets are those of the release that serves. One whose value is lost has no Box.
	formerSecrets []crdt.Secret
}

// loadState reads an instance for a caller that signs nothing.
func (c *Client) loadState(ctx context.Context, i api.Instance) (*appState, error) {
	au, _, err := c.loadSpec(ctx, i)
	if err != nil {
		return nil, err
	}
	return c.readState(ctx, au, i)
}

// readState asks for the instance's status again if it matters, and i has that of another generation.
func (c *Client) readState(ctx context.Context, au *crdt.Author, i api.Instance) (_ *appState, err error) {
	st := &appState{author: au, inst: i, secrets: au.Secrets(i.ID)}
	if st.spec, _ = FindSpec(au, i.ID); st.spec.ID != "" && i.Generation != st.spec.Generation {
		if st.inst, err = c.API().Instance(ctx, i.ID); err != nil {
			return nil, err
		}
	}
	st.serving = findServingRelease(st.inst, st.spec)
	return st, nil
}

// loadHistory reads the instance's records, once.
func (c *Client) loadHistory(ctx context.Context, st *appState) (err error) {
	if st.history != nil {
		return nil
	}
	if st.records, err = c.loadRecords(ctx, st.author, st.spec.ID); err != nil {
		return err
	}
	records := st.author.Records(st.spec.ID)
	var unnamed []crdt.Secret
	if len(st.serving.secrets) > 0 {
		if unnamed, err = c.readOlderSecrets(st.spec.ID); err != nil {
			return err
		}
	}
	st.formerSecrets = st.serving.findSecrets(st.secrets, release.KeptValues(records), append(unnamed, st.author.FormerSecrets(st.spec.ID)...))
	st.history = release.ReadHistory(records, st.spec, release.ChangedSecrets(st.formerSecrets, st.secrets))
	return nil
}

// Serving is the release that an instance's users get: its latest one, unless the nodes have undone that.
type Serving struct {
	Spec    crdt.Spec
	Secrets []crdt.Secret
	// Lacking are the secrets whose values an older form has replaced on another machine, named as by storerun.NeededSecret.
	Lacking []string
}

// Serving returns the release that serves for one of an author's instances. i needs only its ID.
func (c *Client) Serving(ctx context.Context, au *crdt.Author, i api.Instance) (Serving, error) {
	if spec, _ := FindSpec(au, i.ID); !spec.HasFallback() {
		return Serving{Spec: spec, Secrets: au.Secrets(i.ID)}, nil
	}
	st, err := c.readState(ctx, au, i)
	if err != nil {
		return Serving{}, err
	}
	if !st.serving.undone {
		return Serving{Spec: st.spec, Secrets: st.secrets}, nil
	}
	err = c.loadHistory(ctx, st)
	return newServing(st.serving.spec, st.formerSecrets), err
}

func newServing(spec crdt.Spec, secrets []crdt.Secret) Serving {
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
		Hint("or set the earlier values again, with form secret set, form ship --env-file or form up")
}

// findFallback returns the index in the history of the release that serves in place of the latest one, or -1.
func (st *appState) findFallback() int {
	if !st.serving.isFallback {
		return -1
	}
	at := len(st.history) - 2
	for at >= 0 && st.history.HasFailed(at) {
		at--
	}
	if at < 0 || !release.RunsSame(st.history[at].Spec, st.serving.spec) {
		return st.history.FindLast(st.serving.spec)
	}
	return at
}

// describeRelease returns the release at an index of the history, without its changes.
func (st *appState) describeRelease(at int) ReleaseRecord {
	r := st.history[at]
	out := ReleaseRecord{Number: r.Number, State: ReleaseEarlier, Pack: r.Spec.Pack, Verb: r.Verb, Changes: []release.Change{}}
	if r.Verb != "" {
		device, _ := findDevice(st.author, r.Author)
		out.Time, out.Author, out.AuthorName = new(r.Time.Truncate(time.Second)), r.Author, device.Name
	}
	switch isLatest := at == len(st.history)-1; {
	case at == st.findFallback(), isLatest && !st.serving.isFallback:
		out.State = ReleaseCurrent
	case isLatest && st.serving.undone:
		out.State, out.Why = ReleaseUndone, WhyUndone(st.inst)
	case isLatest:
		out.State = ReleaseOnTrial
	case st.history.HasFailed(at):
		out.State = ReleaseUndone
	}
	return out
}

// chooseRelease returns the index in the history of the release with a number, or for 0 of the last one that has
// served before the latest. It is -1 if there is none. isFallback means that the latest release has not replaced it yet.
func (st *appState) chooseRelease(number int) (at int, isFallback bool) {
	at = slices.IndexFunc(st.history, func(r crdt.Record) bool { return r.Number == number })
	switch {
	case st.serving.isFallback && (number == 0 || at >= 0 && at == st.findFallback()):
		return st.findFallback(), true
	case number == 0:
		return st.history.FindPrevious(st.secrets), false
	case at < st.history.First():
		return -1, false
	}
	return at, false
}
