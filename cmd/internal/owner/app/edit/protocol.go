package edit

import (
	"context"
	"slices"
	"strconv"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/internal/lists"
)

// A node with a lower protocol number would get a new release wrong. Sign therefore refuses the release while such a
// node could run it, and gives the spec a label for the nodes that join or return later.

// CheckProtocol fails if after is a new release of the instance i, and a node that could run or keep it has a lower
// protocol number. Any other change needs its hosts to be above the floor. The error wraps client.ErrOutdated. Sign calls
// it, and so does a plan. For a new instance, i and before are zero.
func CheckProtocol(ctx context.Context, c *client.Client, i api.Instance, before, after appspec.Spec) (err error) {
	if !isNewRelease(i, before, after) {
		return hosting.RequireHostsAboveFloor(ctx, c, i)
	}
	if after.Owner, err = c.Owner(); err != nil {
		return err
	}
	older, err := hosting.ListNodesToUpgrade(ctx, c, i, after)
	if err != nil || len(older) == 0 {
		return err
	}
	e := usererr.Errorf(api.ExitFailed, "a new release of %s needs a newer formd on %s; nothing was changed", after.Name, hosting.NameWithVersions(ctx, c, older))
	e.Err = client.ErrOutdated
	e.Hint("%s", client.UpgradeStep)
	if dead, ok := lists.Find(older, func(n api.Node) bool { return n.Live == "dead" }); ok {
		e.Hint("%s does not answer, but has data of %s; to see the ways on: {form explain %s}", c.NodeName(ctx, dead.Key), i.Name, i.Name)
	}
	return e
}

// NarrowsReach reports whether after closes public ports or leaves the default network. Version bac285a6 ignores both.
func NarrowsReach(before, after appspec.Spec) bool {
	isOnDefault := func(s appspec.Spec) bool { return slices.Contains(reach.NetworksOf(&s), reach.DefaultNetwork) }
	return after.Private && !before.Private || isOnDefault(before) && !isOnDefault(after)
}

// isNewRelease reports whether after differs from both the latest release and the one that serves, or otherwise needs this version.
func isNewRelease(i api.Instance, before, after appspec.Spec) bool {
	sealsJobs := len(jobspec.ListSealed("", before.Jobs)) == 0 && len(jobspec.ListSealed("", after.Jobs)) > 0
	if before.ID == "" || sealsJobs || NarrowsReach(before, after) {
		return true
	}
	return !release.RunsSameApp(before, after) && !release.RunsSameApp(FindServingRelease(i, before).Spec, after)
}

// setProtocol gives a new release this version's number. No edit lowers the number, because the disks stay as a newer
// guest has left them. The label is no part of a release, so it restarts nothing.
func (st *State) setProtocol(s *appspec.Spec) {
	number := place.ProtocolIn(st.Spec.Labels)
	if isNewRelease(st.Instance, st.Spec, *s) {
		number = max(number, nodelabel.Protocol)
	}
	if number > 0 {
		s.Labels = client.Edits{Set: map[string]string{place.ProtocolLabel: strconv.Itoa(number)}}.ApplyTo(s.Labels)
	}
}
