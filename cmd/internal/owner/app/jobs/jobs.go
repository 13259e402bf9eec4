// Package jobs has the verbs of form jobs.
package jobs

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/schedule"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store/run"
)

// Define returns the job that a user has typed, and checks it. A limit of 0 means the default.
func Define(name, cron, zone string, command []string, limit time.Duration) (run.Job, error) {
	j := run.Job{Name: name, Cron: strings.Join(strings.Fields(cron), " "), Zone: zone, Command: ParseCommand(command), Timeout: int(limit / time.Second)}
	return j, Check(j)
}

// Check finds the mistakes in a job that need no swarm.
func Check(j run.Job) error {
	_, err := schedule.Parse(j.Cron, j.Zone)
	if err = cmp.Or(err, j.Check()); err != nil {
		return usererr.Errorf(api.ExitUsage, "%w", err).Hint("for example: {form jobs add web clean-up \"30 2 * * *\" --zone Europe/Berlin -- ./clean-up}")
	}
	return nil
}

// ParseCommand returns the command of a job. A whole command line in one argument runs in a shell, as in a crontab.
func ParseCommand(args []string) []string {
	if len(args) == 1 && strings.TrimSpace(args[0]) != "" && strings.ContainsAny(args[0], " \t\n|&;<>$`*") {
		return []string{"/bin/sh", "-c", args[0]}
	}
	return args
}

// ResolveName returns the full name of a job. For a service that shares its VM, name may lack the service's
// name in front. The name of no job stays as it is.
func ResolveName(i api.Instance, name string) string {
	full := jobspec.NameInService(i.Service, name)
	if i.Service != "" && slices.ContainsFunc(i.Spec.Jobs, func(j api.Job) bool { return j.Name == full && j.Service == i.Service }) {
		return full
	}
	return name
}

// chooseName returns the full name under which Set stores a job.
func chooseName(i api.Instance, name string) (string, error) {
	name = ResolveName(i, name)
	isOwn := func(j api.Job) bool { return j.Name == name && cmp.Or(j.Service, i.Service) == i.Service }
	if i.Service == "" || slices.ContainsFunc(i.Spec.Jobs, isOwn) {
		return name, nil
	}
	if prefix := jobspec.NameInService(i.Service, ""); !strings.HasPrefix(name, prefix) {
		name = prefix + name
	}
	if at := slices.IndexFunc(i.Spec.Jobs, func(j api.Job) bool { return j.Name == name && !isOwn(j) }); at >= 0 {
		return "", usererr.Errorf(api.ExitUsage, "the job %s belongs to the service %s; nothing was changed", name, i.Spec.Jobs[at].Service).
			Hint("choose another name")
	}
	return name, nil
}

// Set adds a job, or replaces the one of that name, and returns its full name. No VM restarts.
func Set(ctx context.Context, c *client.Client, i api.Instance, j run.Job) (string, error) {
	if err := Check(j); err != nil {
		return "", err
	}
	if _, isTask := appinfo.TaskOf(i.Spec.Env, i.Spec.Labels); isTask {
		return "", usererr.Errorf(api.ExitUsage, "%s is a task of form run, which has no jobs", i.Name)
	}
	name, err := chooseName(i, j.Name)
	if err != nil {
		return "", err
	}
	return name, change(ctx, c, i, name, func(all map[string]appspec.Job) { all[name] = jobspec.Convert(j, i.Service) })
}

// Remove deletes a job and its runs. A run that has started goes on.
func Remove(ctx context.Context, c *client.Client, i api.Instance, name string) error {
	if err := PlanRemove(ctx, i, name); err != nil {
		return err
	}
	return change(ctx, c, i, name, func(all map[string]appspec.Job) { delete(all, name) })
}

func packsJobError(i api.Instance, name string) error {
	return usererr.Errorf(api.ExitUsage, "the job %s belongs to the Formfile or compose file of %s; nothing was changed", name, i.Name).
		Hint("change it in that file, and ship again; that restarts no VM").Hint("to stop all jobs for now: {form jobs pause %s}", i.Name)
}

func change(ctx context.Context, c *client.Client, i api.Instance, name string, editJobs func(map[string]appspec.Job)) error {
	if err := c.RequireOwner(i); err != nil {
		return err
	}
	au, err := c.LoadAuthorFor(ctx, i.ID)
	if err != nil {
		return err
	}
	before, _ := client.FindSpec(au, i.ID)
	if before.Jobs[name].FromPack {
		return packsJobError(i, name)
	}
	mutate := func(s *appspec.Spec) {
		all := map[string]appspec.Job{}
		maps.Copy(all, s.Jobs)
		editJobs(all)
		jobspec.Replace(s, all)
	}
	after := before
	after.Name = i.Name // the messages name the service, and not its VM
	mutate(&after)
	if err := ship.CheckJobs(ctx, c, before, after, i); err != nil {
		return err
	}
	return edit.Spec(ctx, c, i, mutate)
}

// Pause lets the due times of all jobs pass without a run, or with paused false no longer. Services
// that share a VM pause together.
func Pause(ctx context.Context, c *client.Client, i api.Instance, paused bool) error {
	if len(i.Spec.Jobs) == 0 {
		return usererr.Errorf(api.ExitNotFound, "%s has no scheduled jobs", i.Name)
	}
	if err := edit.Spec(ctx, c, i, func(s *appspec.Spec) { s.JobsPaused = paused }); err != nil {
		return err
	}
	if others := lists.Filter(i.Spec.Jobs, func(j api.Job) bool { return i.Service != "" && j.Service != i.Service }); len(others) > 0 {
		names := lists.Join(others, ", ", func(j api.Job) string { return j.Name })
		progress.Warn(ctx, client.KindSharedVM, "this also applies to the jobs of the services that share the VM of %s: %s", i.Name, names)
	}
	return nil
}

func unknownJob(i api.Instance, name string) error {
	return usererr.Errorf(api.ExitNotFound, "%s has no job %.80q", i.Name, name).Hint("to list its jobs: {form jobs %s}", i.Name)
}

// Report returns an instance's jobs and their last runs, from the node that starts them if it answers.
func Report(ctx context.Context, c *client.Client, i api.Instance) (api.JobReport, error) {
	if err := c.RequireOwner(i); err != nil {
		return api.JobReport{}, err
	}
	var nodes []stmt.Key
	for _, r := range i.Replicas {
		if r.Live != "dead" {
			nodes = append(nodes, r.Node)
		}
	}
	report, err := askNodes(ctx, c, i, nodes)
	if err == nil || client.ExitCode(err) == api.ExitNotAllowed {
		return report, err
	}
	// The best nodes are witnesses, also without a replica.
	placement, explainErr := c.API().Explain(ctx, i.ID)
	if explainErr != nil || len(placement.Slots) == 0 {
		return report, err
	}
	rank := slices.DeleteFunc(placement.Slots[0].Rank, func(k stmt.Key) bool { return slices.Contains(nodes, k) })
	if report, witnessErr := askNodes(ctx, c, i, rank[:min(len(rank), 3)]); witnessErr == nil {
		return report, nil
	}
	return report, err
}

func askNodes(ctx context.Context, c *client.Client, i api.Instance, nodes []stmt.Key) (report api.JobReport, err error) {
	ask := func(node stmt.Key) (api.JobReport, error) {
		ctx, cancel := context.WithTimeout(ctx, client.SurveyTimeout)
		defer cancel()
		n, err := c.APIAboveFloor(ctx, node)
		if err != nil {
			return api.JobReport{}, err
		}
		report, err := n.JobReport(ctx, i.ID)
		for at := range report.Jobs {
			report.Jobs[at].Job = variables.RevealJob(c, i.ID, report.Jobs[at].Job)
		}
		return report, err
	}
	err = usererr.Errorf(api.ExitUnreachable, "no live node has a replica of %s, so its runs are unknown", i.Name).Hint("{form status %s}", i.Name)
	for _, node := range nodes {
		if report, err = ask(node); err != nil {
			continue
		}
		if report.Leader != node && !report.Leader.IsZero() {
			if newer, err := ask(report.Leader); err == nil {
				report = newer
			}
		}
		break
	}
	return report, err
}

// spreadTime is how long a new job may take to reach its node.
const spreadTime = 10 * time.Second

const pollInterval = 500 * time.Millisecond

// Start starts a run now. It does not count as a scheduled run.
func Start(ctx context.Context, c *client.Client, i api.Instance, name string) (none api.JobRun, _ error) {
	isInSpec := slices.ContainsFunc(i.Spec.Jobs, func(j api.Job) bool { return j.Name == name })
	for began := time.Now(); ; {
		report, err := Report(ctx, c, i)
		if err != nil {
			return none, err
		}
		isKnown := slices.ContainsFunc(report.Jobs, func(j api.JobStatus) bool { return j.Name == name })
		if isKnown && report.Leader.IsZero() {
			return none, usererr.Errorf(api.ExitUnreachable, "the job %s was not started: no replica is ready", name).Hint("{form status %s}", i.Name)
		}
		if isKnown {
			n, err := c.APIAboveFloor(ctx, report.Leader)
			if err != nil {
				return none, err
			}
			return n.StartJob(ctx, i.ID, name)
		}
		if !isInSpec || time.Since(began) > spreadTime || !wakeup.Sleep(ctx, pollInterval) {
			return none, cmp.Or(ctx.Err(), unknownJob(i, name))
		}
	}
}

// silentLimit is how long Await goes on while no node tells it about the run.
const silentLimit = time.Minute

// Await returns a run once it has ended. It follows the run to another node.
func Await(ctx context.Context, c *client.Client, i api.Instance, r api.JobRun) (api.JobRun, error) {
	for heard := time.Now(); r.State == "running"; {
		if !wakeup.Sleep(ctx, pollInterval) {
			return r, ctx.Err()
		}
		now, err := c.API().Instance(ctx, i.ID)
		var report api.JobReport
		if err == nil {
			report, err = Report(ctx, c, now)
		}
		if at := slices.IndexFunc(report.Runs, func(o api.JobRun) bool { return o.ID == r.ID }); at >= 0 {
			r, heard = report.Runs[at], time.Now()
		} else if time.Since(heard) > silentLimit {
			return r, cmp.Or[error](err, usererr.Errorf(api.ExitFailed, "the nodes no longer know the run %s", r.ID).Hint("{form jobs %s}", i.Name))
		}
	}
	return r, nil
}

// FindRun returns the run with an ID, or the last run of the job with that name. "" means the last run of any job.
func FindRun(i api.Instance, report api.JobReport, which string) (api.JobRun, error) {
	for _, r := range slices.Backward(report.Runs) {
		if which == "" || r.Job == which || r.ID == strings.ToLower(which) {
			return r, nil
		}
	}
	if which == "" || slices.ContainsFunc(report.Jobs, func(j api.JobStatus) bool { return j.Name == which }) {
		return api.JobRun{}, usererr.Errorf(api.ExitNotFound, "%s has had no such run yet", i.Name).Hint("to see when its jobs are due: {form jobs %s}", i.Name)
	}
	return api.JobRun{}, usererr.Errorf(api.ExitNotFound, "%s has no job or run %.80q", i.Name, which).Hint("to list them: {form jobs %s}", i.Name)
}

// Output returns the end of a run's output, from the node on which the run has ended.
func Output(ctx context.Context, c *client.Client, i api.Instance, r api.JobRun) (api.JobOutput, error) {
	n, err := c.APIAboveFloor(ctx, r.Node)
	if err != nil {
		return api.JobOutput{}, usererr.Errorf(client.ExitCode(err), "the output of the run %s is on %s: %w", r.ID, c.NodeName(ctx, r.Node), err)
	}
	return n.JobOutput(ctx, i.ID, r.ID)
}
