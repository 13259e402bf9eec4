package deploy

import (
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// renewRuns lets a service behind a profile run again if the command asks for it, unless it clearly runs already.
// A wrong guess never runs a service unasked, because only its guest decides that.
func (d *Plan) renewRuns(ctx context.Context, s *service) error {
	members := lists.Filter(s.listMembers(), (*compose.Service).HasStoredRun)
	if len(members) == 0 {
		return nil
	}
	whole, err := d.client.API().Instance(ctx, s.id)
	if err != nil {
		return err
	}
	var states []guestwire.ServiceStatus
	if s.SharedVM() != nil {
		states = guests.AskServices(ctx, d.client, whole, false)
	}
	for _, m := range members {
		i := guests.WithServiceStatus(appinfo.AsService(whole, m.Name), states)
		if mayHaveEnded(i, s.SharedVM() == nil || states != nil) {
			m.RenewRun()
		}
		m.HasCompleted = states != nil && i.Code == codes.Completed && m.HasStoredRun()
	}
	return nil
}

// mayHaveEnded reads the state of a service. Unless isOwn, that is the state of its shared VM, which gives a reason if any service has ended.
func mayHaveEnded(i api.Instance, isOwn bool) bool {
	if i.Desired.Phase == string(appspec.PhaseStopped) || i.Status != api.StatusSuccess || i.HasCode(codes.Completed) || i.HasCode(codes.Other) {
		return true
	}
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Live != "dead" && (!r.Ready || !isOwn && r.Reason != "") })
}
