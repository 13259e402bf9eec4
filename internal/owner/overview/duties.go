package overview

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/internal/owner/backups"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/jobs"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/advice"
	"github.com/formthefog/formation/internal/text/phrase"
	"github.com/formthefog/formation/internal/text/progress"
)

// appsAskedAtOnce leaves a client room for its other requests.
const appsAskedAtOnce = 8

// CheckDuties returns the concerns about scheduled jobs and backups. Only each app's own nodes know these, so it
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
		if !backups.MayAskNodes(c, i) {
			progress.Note(ctx, client.KindBackup, "hint: the state of the jobs and backups of %s needs its owner's key: {form jobs %[1]s}; {form backups ls %[1]s}", i.Name)
			continue
		}
		asking.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, client.SurveyTimeout)
			defer cancel()
			in := &inspector{commands: commands}
			in.checkBackups(i, backups.Statuses(ctx, c, i))
			if len(i.Spec.Jobs) > 0 && !isStopped(i) {
				report, err := jobs.Report(ctx, c, i)
				in.checkJobs(i, report.Jobs, err)
			}
			found[n] = in.found
			return nil
		})
	}
	err = cmp.Or(asking.Wait(), ctx.Err())
	return append([]Concern{}, slices.Concat(found...)...), err
}

// WithDuties returns the concerns of Read and of CheckDuties, gravest first.
func WithDuties(attention, duties []Concern) []Concern {
	all := append(slices.Clone(attention), duties...)
	slices.SortStableFunc(all, func(a, b Concern) int { return compareSeverities(a.Severity, b.Severity) })
	return all
}

func (in *inspector) checkBackups(i api.Instance, list []api.BackupStatus) {
	remedies := in.commands.one(i, func(i api.Instance) advice.Text {
		return advice.Textf("to see its backups: {form backups ls %s}", i.Name)
	})
	for _, s := range list {
		name := replicaName(i, s.Slot)
		switch {
		case s.Overdue:
			in.addApp(Warning, "backup-overdue", i, fmt.Sprintf("the backup of %s is overdue: %s", name, cmp.Or(s.Failure, s.Waits, "the next one has not finished")), remedies)
		case s.Failure != "":
			in.addApp(Warning, "backup-failed", i, fmt.Sprintf("the backup of %s has failed: %s", name, s.Failure), remedies)
		case s.Waits != "":
			in.addApp(Notice, "backup-waits", i, fmt.Sprintf("the backups of %s wait: %s", name, s.Waits), remedies)
		}
		if s.Damaged > 0 {
			in.addApp(Warning, "backup-damaged", i, name+" has "+phrase.Count(s.Damaged, "damaged backup"), remedies)
		}
	}
}

func (in *inspector) checkJobs(i api.Instance, list []api.JobStatus, unanswered error) {
	remedies := in.commands.one(i, func(i api.Instance) advice.Text { return advice.Textf("to see its runs: {form jobs %s}", i.Name) })
	if unanswered != nil {
		in.addApp(Notice, "jobs-unknown", i, fmt.Sprintf("the state of the jobs of %s is unknown: %v", i.Name, unanswered), remedies)
	}
	for _, j := range list {
		if j.Problem != "" {
			in.addApp(Warning, "job-failed", i, fmt.Sprintf("the job %s of %s %s", j.Name, i.Name, j.Problem), remedies)
		}
	}
}
