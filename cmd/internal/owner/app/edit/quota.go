package edit

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/quota"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/internal/codes"
)

// WarnQuota warns if the owner's quota blocks a change. The change is already signed, so a failed
// check is not an error.
func WarnQuota(ctx context.Context, c *client.Client, instance string) {
	i, err := c.API().Instance(ctx, instance)
	if err != nil {
		c.Logger().Debug("cannot read the status after a change", "err", err)
		return
	}
	if i.Code == codes.OverQuota {
		progress.Warn(ctx, client.KindQuota, "%s: %s", i.Name, advice.FromSentence(i.Reason))
	}
}

// ExceededLimits describes each limit in most that uses exceeds.
func ExceededLimits(uses, most api.Quota) (over []string) {
	for _, x := range []struct {
		what      string
		uses, may uint64
		show      func(uint64) string
	}{
		{"instances", uint64(uses.Instances), uint64(most.Instances), nil}, {"replicas", uint64(uses.Replicas), uint64(most.Replicas), nil},
		{"virtual CPUs", uint64(uses.CPUs), uint64(most.CPUs), nil},
		{"of memory", uses.Memory, most.Memory, phrase.Bytes}, {"of disk", uses.Disk, most.Disk, phrase.Bytes},
	} {
		if x.may == 0 || x.uses <= x.may {
			continue
		}
		if x.show == nil {
			x.show = func(n uint64) string { return strconv.FormatUint(n, 10) }
		}
		over = append(over, fmt.Sprintf("%s %s and may have %s", x.show(x.uses), x.what, x.show(x.may)))
	}
	return over
}

// QuotaRemedy is for replicas and copies that the owner's quota has no room for.
var QuotaRemedy = advice.Textf("ask for less, delete an instance, or get a larger quota; to see yours: {form member ls}")

// checkDiskQuota names the replicas for whose copies the quota has no room after a change. It refuses to enlarge a
// replica with copies beyond the quota, because no standby could take over with that release.
func checkDiskQuota(ctx context.Context, c *client.Client, before, after appspec.Spec) error {
	grows := place.Need(after).Disk > place.Need(before).Disk
	if !grows && after.Replicas <= before.Replicas && after.WantedCopies() <= before.WantedCopies() {
		return nil
	}
	switch limits, effect, err := PredictQuota(ctx, c, after); {
	case err != nil:
		progress.Warn(ctx, client.KindQuota, "the quota is unknown: %v", err)
	case grows && effect.Enlarges && after.HasCopies() && effect.Needs.Disk > limits.Disk:
		return usererr.Errorf(api.ExitFailed,
			"the disk and volumes of %s never shrink, and would have %s; with all replicas and their last standbys, the owner would need %s, "+
				"and the quota is %s; %w", after.Name, phrase.Bytes(after.DiskBytes), phrase.Bytes(effect.Needs.Disk), phrase.Bytes(limits.Disk), client.ErrUnchanged).
			Hint("%s", QuotaRemedy)
	case len(effect.FewerCopies) > 0 && len(ExceededLimits(effect.Needs, limits)) == 0:
		progress.Warn(ctx, client.KindQuota, "the quota of disk has no room for all copies: %s\nhint: %s", strings.Join(effect.FewerCopies, "; "), QuotaRemedy)
	}
	return nil
}

// PredictQuota returns the owner's limits, and how the nodes would count next against them.
func PredictQuota(ctx context.Context, c *client.Client, next appspec.Spec) (limits api.Quota, none quota.Effect, err error) {
	owner, err := c.Owner()
	if err != nil || next.Phase == appspec.PhaseStopped {
		return limits, none, err
	}
	members, err := c.API().Members(ctx)
	at := slices.IndexFunc(members, func(m api.Member) bool { return m.Key == owner })
	if err != nil || at < 0 || members[at].Quota == (api.Quota{}) {
		return limits, none, err
	}
	mine, err := c.API().Instances(ctx, &owner)
	if err != nil {
		return limits, none, err
	}
	nodes, err := c.API().BriefNodes(ctx)
	return members[at].Quota, quota.Predict(members[at].Quota.Disk, mine, next, len(nodes)), err
}
