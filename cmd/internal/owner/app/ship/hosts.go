package ship

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/packproof"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
)

// ChooseHosts returns the hosts that a ship signs. base is the spec that the ship starts from. The
// caller's default counts only for a new instance that has no choice yet.
func ChooseHosts(ctx context.Context, c *client.Client, on client.Hosts, base appspec.Spec, g *appspec.Grant, isNew bool) (hosting.Choice, error) {
	if on == nil && isNew && len(base.Operators) == 0 && !base.AnyHost {
		on = c.Config().Hosts
	}
	return hosting.Resolve(ctx, c, on, base.Operators, g)
}

// planHosts checks the hosts of next, the spec after a ship, and returns its Leaving.
func planHosts(ctx context.Context, c *client.Client, p *Plan, next appspec.Spec, now api.Instance) (leaving []stmt.Key, err error) {
	r := p.request
	if !r.continuesHistory() {
		newSecrets := edit.CountSecrets(r.Secrets) > 0 || p.IsNew() && len(next.HeldFor) > 0
		what := hosting.PrivateData(newSecrets || len(p.had) > 0, appinfo.SpecHasVolumes(next))
		newVolumes := appinfo.SpecHasVolumes(next) && !appinfo.SpecHasVolumes(p.Before)
		if err := hosting.CheckExposure(ctx, c, next, what, newSecrets || newVolumes, advice.Plain("run the command with")); err != nil {
			return nil, err
		}
	}
	if !p.IsNew() && r.On == nil || len(r.Nodes) > 0 {
		return next.Leaving, nil
	}
	return PlanHostChange(ctx, c, p.Before, next, now, r.LeaveNow)
}

// A change of hosts has two steps, so that no data stays behind. The first names the new hosts, and lists
// the former ones as leaving. The second, FinishLeaving, empties that list when they have handed over.
// Upgraded nodes end their rights without it, on the claims of the new hosts; see crdt.View.MayRun.

// PlanHostChange checks the hosts of s, the spec that follows before, and returns its Leaving.
func PlanHostChange(ctx context.Context, c *client.Client, before, s appspec.Spec, now api.Instance, leaveNow bool) (leaving []stmt.Key, err error) {
	if len(s.Operators) == 0 {
		return nil, nil
	}
	l, err := hosting.Load(ctx, c, s)
	if err == nil {
		err = hosting.Check(ctx, c, l)
	}
	if err != nil {
		return nil, err
	}
	if err := checkStranded(ctx, c, before, l, now, leaveNow); err != nil {
		return nil, err
	}
	wasHost := func(stmt.Key) bool { return true }
	if before.IsConfidential() { // a leaving node gets the key, and now is unsigned
		if wasHost, err = hosting.Verify(ctx, c, before); err != nil {
			return nil, err
		}
	}
	withCopies := s.HasCopies()
	for _, k := range appinfo.PresentHosts(now) {
		n, _ := l.Find(k)
		name := c.NodeName(ctx, k)
		runs := slices.ContainsFunc(now.Replicas, func(r api.Replica) bool { return r.Node == k })
		hasWritten := slices.ContainsFunc(now.Replicas, func(r api.Replica) bool { return r.Node == k && appinfo.HasWrittenData(r) })
		hasData := runs && (world.KeepsData(s.Labels, s.Env) || withCopies || hasWritten)
		switch {
		case leaveNow && !l.Allows(n):
			if hasData {
				progress.Warn(ctx, client.KindHosts, "%s leaves its data on %s; a replica without a copy on a remaining host starts empty\n"+
					"hint: to bring a backup back: {form restore FILE}", s.Name, name)
			}
		case l.Allows(n):
		case hasData && !withCopies:
			return nil, usererr.Errorf(api.ExitFailed, "the data of %s exists only on %s, which would no longer be a host; nothing was changed", s.Name, name).
				Hint("to let it move, add --replicate sync")
		case wasHost(k):
			leaving = append(leaving, k)
		}
	}
	return leaving[:min(len(leaving), appspec.MaxHosts)], hosting.WarnDisksLeftBehind(ctx, c, now, l)
}

// checkStranded refuses new hosts that would start a replica empty, because its data is on nodes that
// cannot hand over.
func checkStranded(ctx context.Context, c *client.Client, before appspec.Spec, l hosting.List, now api.Instance, leaveNow bool) error {
	hosts := lists.Map(l.Spec.Operators, stmt.Key.String)
	for _, k := range now.StrandedOn {
		n, isMember := l.Find(k)
		keepsHosts := slices.Equal(before.Operators, l.Spec.Operators) && !slices.Contains(before.Leaving, k)
		name := c.NodeName(ctx, k)
		startEmpty := advice.Textf("to start empty, for example to restore a backup: {form update %s --on %s --leave-now}", now.Name, strings.Join(hosts, ","))
		switch {
		case keepsHosts, l.Allows(n), !isMember && !l.Spec.HasCopies():
		case leaveNow:
			progress.Warn(ctx, client.KindHosts, "%s gives up its data on %s\nhint: to bring a backup back: {form restore FILE}", now.Name, name)
		case isMember:
			return usererr.Errorf(api.ExitFailed, "the data of %s is on %s, which has lost its vouch and cannot hand over; nothing was changed", now.Name, name).
				Hint("to keep the data, first run: {form update %s --on %s}", now.Name, k).Hint("%s", startEmpty)
		default:
			return usererr.Errorf(api.ExitFailed, "the data of %s was on %s, which was removed from the network; nothing was changed", now.Name, name).
				Hint("%s", startEmpty)
		}
	}
	return nil
}

// FinishLeaving waits until an instance no longer needs the nodes that it is leaving, and then takes
// their rights away. It does nothing for an instance that leaves no node.
func FinishLeaving(ctx context.Context, c *client.Client, of api.Instance) error {
	_, signed, err := c.LoadSpec(ctx, of)
	if err != nil || len(signed.Leaving) == 0 {
		return err
	}
	names := c.NodeNames(ctx, signed.Leaving)
	report := await.NewReporter(ctx, c, "leaving "+names)
	defer report.Done()
	i, err := await.Until(ctx, c, signed.ID, func(_ *client.Waiting, i api.Instance) (bool, error) {
		report.Report(ctx, i)
		if err := await.ResyncSecrets(ctx, c, i); err != nil {
			return false, err
		}
		return i.Generation >= signed.Generation && (i.HandedOver || len(i.Spec.Leaving) == 0), nil
	})
	if err != nil {
		return usererr.Errorf(client.ExitCode(err), "%s has its new hosts, but still needs %s: %w", signed.Name, names, err).
			Hint("to see why: {form explain %s}", signed.Name).
			Hint("run the command again to go on; to give up the data there: {form update %s --on … --leave-now}", signed.Name)
	}
	report.Done()
	err = edit.Spec(ctx, c, i, func(s *appspec.Spec) {
		if slices.Equal(s.Operators, signed.Operators) { // otherwise a later command has its own wait
			s.Leaving = nil
		}
	})
	if err != nil {
		return fmt.Errorf("end the rights of %s: %w", names, err)
	}
	progress.Note(ctx, client.KindHosts, "%s has left %s", signed.Name, names)
	return dropFormerRecipients(ctx, c, signed.ID, names)
}

// dropFormerRecipients encrypts an instance's secrets for its present hosts only.
func dropFormerRecipients(ctx context.Context, c *client.Client, id, former string) error {
	i, err := c.API().Instance(ctx, id)
	if err != nil {
		return err
	}
	p, err := edit.NewSecretWriter(ctx, c, i)
	if err != nil || len(p.Author.Secrets(id)) == 0 {
		return err
	}
	if g := p.Grant(); g == nil || g.Simulated {
		progress.Note(ctx, client.KindHosts, "%s may have kept the secrets and the data of %s; if you distrust it, change them: {form secret set %[2]s KEY}",
			former, i.Name)
	}
	_, err = p.Reencrypt(ctx, "")
	return err
}

// MaxPackProofs covers the releases that a rollback or a slow replica may still need.
const MaxPackProofs = 4

// ProvePack returns a change that shows the hosts that an owner has a pack. Its author needs no proof.
func ProvePack(ctx context.Context, s *store.Store, owner stmt.Key, pack cid.Cid) (func(*appspec.Spec), error) {
	root, err := s.Pack(ctx, pack)
	if err != nil {
		return nil, err
	}
	if stmt.Key(root.Author) == owner {
		return func(*appspec.Spec) {}, nil
	}
	block, err := s.Blocks().Get(ctx, pack)
	if err != nil {
		return nil, fmt.Errorf("read pack %s: %w", pack, err)
	}
	proof := packproof.Compute(owner, block.RawData())
	return func(spec *appspec.Spec) {
		if !slices.Contains(spec.PackProofs, proof) {
			spec.PackProofs = append([]string{proof}, spec.PackProofs[:min(len(spec.PackProofs), MaxPackProofs-1)]...)
		}
	}, nil
}
