package overview

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/owner/app/jobs"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/notify"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/attention"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// appsAskedAtOnce leaves a client room for its other requests.
const appsAskedAtOnce = 8

// CheckDuties returns the concerns about webhooks, scheduled jobs and backups. It asks each app's own nodes, so it
// takes longer than Read. It skips the apps whose nodes the caller may not ask.
func CheckDuties(ctx context.Context, c *client.Client) ([]Concern, error) {
	owner, err := c.OwnerFilter()
	if err != nil || owner == nil {
		return []Concern{}, err
	}
	list, err := c.API().Instances(ctx, owner)
	if err != nil {
		return nil, err
	}
	slices.SortFunc(list, func(a, b api.Instance) int { return cmp.Compare(a.Name, b.Name) })
	commands, found := newCommands(list, false), make([][]Concern, len(list))
	var asking errgroup.Group
	asking.SetLimit(appsAskedAtOnce)
	for n, i := range list {
		if len(i.Spec.Jobs) == 0 && i.Spec.Backups == (api.BackupSchedule{}) {
			continue
		}
		if !c.MayAskNodes(i) {
			progress.Note(ctx, client.KindBackup, "hint: the state of the jobs and backups of %s needs its owner's key: {form jobs %[1]s}; {form backups ls %[1]s}",
				i.Name)
			continue
		}
		asking.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, client.SurveyTimeout)
			defer cancel()
			own := attention.OfBackups(i, backups.Statuses(ctx, c, i))
			if len(i.Spec.Jobs) > 0 && !appinfo.IsStopped(i) {
				report, err := jobs.Report(ctx, c, i)
				own = append(own, attention.OfJobs(i, report.Jobs)...)
				if err != nil {
					own = append(own, attention.OfApp(Notice, jobsUnknown, i, fmt.Sprintf("the state of the jobs of %s is unknown: %v", i.Name, err)))
				}
			}
			found[n] = adviser{commands: commands}.advise(own)
			return nil
		})
	}
	err = cmp.Or(asking.Wait(), ctx.Err())
	return append(checkWebhooks(ctx, c, *owner), slices.Concat(found...)...), err
}

func checkWebhooks(ctx context.Context, c *client.Client, owner stmt.Key) []Concern {
	nodes, err := notify.ListUninformed(ctx, c, owner)
	if err != nil { // as for a limited key
		c.Logger().Debug("cannot check the webhooks", "err", err)
	}
	return lists.OrEmpty(lists.Map(nodes, func(node stmt.Key) Concern {
		f := attention.Finding{Severity: Warning, Kind: "webhooks-unknown", Node: node, Name: c.NodeName(ctx, node)}
		f.Text = f.Name + " does not know your webhooks yet, so it would report no failure"
		return Concern{f, remediesOf(advice.Textf("to give them to it: {form notify test}"))}
	}))
}

// WithDuties returns the concerns of Read and of CheckDuties, gravest first.
func WithDuties(found, duties []Concern) []Concern {
	all := append(slices.Clone(found), duties...)
	slices.SortStableFunc(all, func(a, b Concern) int { return attention.Compare(a.Severity, b.Severity) })
	return all
}

const jobsUnknown = "jobs-unknown"
