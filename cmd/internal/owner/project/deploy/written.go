package deploy

import (
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/internal/codes"
)

// readWritten sets the field written of instances, from the claims of their replicas.
func readWritten(ctx context.Context, c *client.Client, list []projectInstance) error {
	if len(list) == 0 {
		return nil
	}
	mine, err := c.API().Instances(ctx, &list[0].Owner)
	for n := range list {
		if at := slices.IndexFunc(mine, func(i api.Instance) bool { return i.ID == list[n].ID }); at >= 0 {
			list[n].written = writtenBy(mine[at])
		}
	}
	return err
}

// writtenBy counts a disk as data if its programs may have run, and its node does not tell or does not answer.
func writtenBy(i api.Instance) codes.Written {
	if appinfo.HasDataWithoutReplica(i) {
		return codes.WrittenData
	}
	level := codes.WrittenNothing
	for _, r := range i.Replicas {
		if r.Written != "" && r.Live != "dead" {
			level = level.With(r.Written)
		} else if r.Written != "" || r.ReadyAt != nil || r.Phase == string(crdt.ClaimStopped) && appinfo.IsStopped(i) {
			return codes.WrittenData
		}
	}
	return level
}

// refuseLeavingFiles fails if a service has data outside its volumes, and would get another disk or another place on
// its disk: it begins or ends sharing a VM.
func (d *Plan) refuseLeavingFiles(s *service) error {
	for _, m := range s.listMembers() {
		at := slices.IndexFunc(d.present, func(i projectInstance) bool {
			return slices.ContainsFunc(i.listServices(), func(o names.Service) bool { return o.Instance == m.Instance })
		})
		if at < 0 || m.IsEphemeral() {
			continue
		}
		from := d.present[at]
		wasShared := from.Env[names.ServicesVariable] != ""
		if from.written == codes.WrittenData && (from.ID != s.id || wasShared != (s.SharedVM() != nil)) {
			return usererr.Errorf(api.ExitFailed,
				"%s changes the VM in which it runs, and %s has data outside its volumes, which would stay behind; nothing was changed", m.Name, from.Name).
				Hint("first mount a volume at the folder with that data, and run {form up}; the volume starts with the folder's files").
				Hint("then give up the other files, which are set aside for a week: {form update %s --recreate}", from.Name).
				Hint("or give them up for good: set ephemeral: true below x-formation of %s", m.Name)
		}
	}
	return nil
}
