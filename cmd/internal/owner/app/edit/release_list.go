package edit

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	storerun "github.com/formthefog/formation/store/run"
)

// KindDifferences marks the remarks that compare two releases. They quote the values of public variables.
const KindDifferences progress.Kind = "differences"

// ReleaseRecord describes one release of an instance.
type ReleaseRecord struct {
	Number int    `json:"number"`
	State  string `json:"state"` // ReleaseCurrent, ReleaseOnTrial, ReleaseUndone or ReleaseEarlier
	Why    string `json:"why"`   // the nodes have undone it; only for the latest
	Pack   string `json:"pack"`
	// Verb, Time and Author are unknown for a release without a record, as after two commands at once.
	Verb   string     `json:"verb"`
	Time   *time.Time `json:"time"`
	Author stmt.Key   `json:"author,omitzero"`
	// AuthorName is set if the author is one of the owner's limited keys.
	AuthorName string `json:"author_name"`
	// Changes are its differences from the release before it, if that has a record. It is never nil.
	Changes []release.Change `json:"changes"`
}

// ListReleases returns the last releases of an instance, newest first.
func ListReleases(ctx context.Context, c *client.Client, i api.Instance) (list []ReleaseRecord, err error) {
	if err := c.RequireOwner(i); err != nil {
		return nil, err
	}
	if err := c.RequireReader(ctx, cmp.Or(i.RunsIn, i.Name)); err != nil {
		return nil, err
	}
	st, err := LoadState(ctx, c, i)
	if err == nil {
		err = LoadHistory(ctx, c, st)
	}
	if err != nil {
		return nil, err
	}
	st.Instance = c.WithDetails(ctx, st.Instance)
	h := st.History
	for at := len(h) - 1; at >= 0; at-- {
		if at < h.First() && at != st.findFallback() {
			continue
		}
		r := st.DescribeRelease(at)
		if at > 0 && (at > h.First() || h[at-1].Number == r.Number-1) {
			r.Changes = append(r.Changes, DescribeChanges(c, h[at-1].Spec, h[at].Spec)...)
		}
		after, _ := h.SecretsAt(at, st.Secrets)
		r.Changes = append(r.Changes, DescribeSecretChanges(c, h[at].Secrets, after)...)
		list = append(list, r)
	}
	return list, nil
}

// DescribeChanges is release.Diff with the values of those variables that the caller can open.
func DescribeChanges(c *client.Client, from, to appspec.Spec) []release.Change {
	return release.Diff(variables.Reveal(c, from), variables.Reveal(c, to))
}

// DescribeSecretChanges names changed secrets. after are all secrets after the changes, as far as they are known. For
// the owner's key, it names the variables in a bundle instead of the bundle's parts.
func DescribeSecretChanges(c *client.Client, changes []crdt.SecretChange, after []crdt.Secret) []release.Change {
	from, to := map[string]string{}, map[string]string{}
	before, rotated := release.History{{}, {Secrets: changes}}.SecretsAt(0, after)
	was, errBefore := OpenBundle(c, before)
	now, errAfter := OpenBundle(c, after)
	namesVariables := errBefore == nil && errAfter == nil && !slices.ContainsFunc(rotated, storerun.IsVariablesSecret)
	if namesVariables {
		from, to = was, now
	}
	for _, change := range changes {
		name := change.Was.Name
		if namesVariables && storerun.IsVariablesSecret(name) {
			continue
		}
		if change.Was.Sum != (stmt.ID{}) {
			from[name] = change.Was.Sum.String()
		}
		if change.Now != (stmt.ID{}) {
			to[name] = change.Now.String()
		}
	}
	return release.DiffValues(release.KindSecret, from, to)
}

// warnLaterSettings names the variables and secrets that stay although an instance returns to an earlier pack.
func warnLaterSettings(ctx context.Context, c *client.Client, st *State, after appspec.Spec) {
	for at, r := range slices.Backward(st.History) {
		if r.Spec.Pack != after.Pack || st.History.HasFailed(at) || at < st.History.First() {
			continue
		}
		secrets, _ := st.History.SecretsAt(at, st.Secrets)
		now := st.Author.Secrets(after.ID)
		changes := release.DiffValues(release.KindVariable, release.Variables(variables.Reveal(c, r.Spec)), release.Variables(variables.Reveal(c, after)))
		if changes = append(changes, DescribeSecretChanges(c, release.ChangedSecrets(secrets, now), now)...); len(changes) > 0 {
			progress.Warn(ctx, KindDifferences, "%s runs the files of release %d with later settings: %s\n"+
				"hint: to return to the whole release: {form rollback %[1]s --release %[2]d}",
				after.Name, r.Number, release.Summarize(changes))
		}
		return
	}
}

// The values of Release.State.
const (
	ReleaseCurrent = "current"
	ReleaseOnTrial = "on trial"
	ReleaseUndone  = "undone"
	ReleaseEarlier = "earlier"
	ReleaseKept    = "kept" // a commit that the instance does not run
)
