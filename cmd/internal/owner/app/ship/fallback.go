package ship

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// DefaultReadyWithin is the least time that a release gets to become ready, unless the caller sets
// one.
const DefaultReadyWithin = plan.DefaultBesideLimit

// planTrial returns the trial of a ship's release, or nil for a new instance.
func (pl *planner) planTrial() *edit.Trial {
	p, r := pl.plan, pl.request
	switch {
	case p.IsNew():
		return nil
	case r.NoRollback:
		return &edit.Trial{}
	}
	return &edit.Trial{Within: cmp.Or(r.ReadyWithin, ReadyLimitOf(pl.now, p.Root)), AllowsConflicts: r.KeepDisk, Secrets: p.Secrets}
}

// warnKeptSettings names the variables and secrets that a ship takes over from a release that is undone or on trial,
// which they may have broken. A compose file sets them all again.
func warnKeptSettings(ctx context.Context, r edit.ServingRelease, p *Plan) {
	if !r.IsFallback || p.Root.Run.Project != "" {
		return
	}
	var kept []string
	for _, name := range slices.Sorted(maps.Keys(p.After.Env)) {
		_, isSet := p.request.Env.Set[name]
		if serves, has := r.Spec.Env[name]; !isSet && (!has || serves != p.After.Env[name]) {
			kept = append(kept, name)
		}
	}
	var secrets []string
	for _, former := range r.Secrets {
		if !slices.ContainsFunc(p.request.Secrets, func(s edit.Secret) bool { return s.Name == former.Name }) {
			secrets = append(secrets, former.Name)
		}
	}
	if kept = append(kept, storerun.DescribeSecrets(secrets)...); len(kept) > 0 {
		latest := "its release on trial"
		if r.Undone {
			latest = "its undone release"
		}
		progress.Warn(ctx, client.KindSettings,
			"%s keeps the values that %s gave to %s\nhint: to ship without them, first run: {form rollback %[1]s}",
			p.After.Name, latest, strings.Join(kept, ", "))
	}
}

// longestPortWait is how long fogvm/guest may wait for the ports of an image, which a healthy program need not open.
const longestPortWait = 3 * time.Minute

// ReadyLimitOf returns how long a release of root may take to become ready in an instance.
func ReadyLimitOf(i api.Instance, root *rootnode.Root) time.Duration {
	limit := max(DefaultReadyWithin, appinfo.ReadyLimit(i)) + time.Duration(root.Run.StartPeriod)*time.Second
	if h := root.Run.Health; h != nil {
		limit += time.Duration(int64(h.Retries)*h.Interval) * time.Millisecond
	}
	if slices.ContainsFunc(root.Run.Labels, func(l rootnode.EnvVar) bool { return strings.HasPrefix(l.Key, rootnode.ImagePortsLabel) }) {
		limit += longestPortWait
	}
	return limit
}
