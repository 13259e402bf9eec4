package app

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/jobs"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

func listJobs(ctx context.Context, c *client.Client, i api.Instance, _ Request) (api.JobReport, error) {
	return jobs.Report(ctx, c, i)
}

// JobRequest names a job, or for its output a run.
type JobRequest struct {
	Request
	Job string `json:"job"`
}

// JobOutput is the end of what a run has printed.
type JobOutput struct {
	Text         string `json:"text"`
	DroppedBytes int64  `json:"dropped_bytes"`
}

func readJobOutput(ctx context.Context, c *client.Client, i api.Instance, r JobRequest) (none JobOutput, _ error) {
	report, err := jobs.Report(ctx, c, i)
	if err != nil {
		return none, err
	}
	run, err := jobs.FindRun(i, report, jobs.ResolveName(i, r.Job))
	if err != nil {
		return none, err
	}
	out, err := jobs.Output(ctx, c, i, run)
	return JobOutput{strings.ReplaceAll(string(out.Output), "\r\n", "\n"), out.Dropped}, err
}

// runJob only starts a run, which may take a day. The page follows it in the list of runs.
func runJob(ctx context.Context, c *client.Client, i api.Instance, r JobRequest) (api.JobRun, error) {
	return jobs.Start(ctx, c, i, jobs.ResolveName(i, r.Job))
}

func planJobRemoval(ctx context.Context, _ *client.Client, i api.Instance, r JobRequest) error {
	return jobs.PlanRemove(ctx, i, jobs.ResolveName(i, r.Job))
}

func removeJob(ctx context.Context, c *client.Client, i api.Instance, r JobRequest) (route.None, error) {
	return route.None{}, jobs.Remove(ctx, c, i, jobs.ResolveName(i, r.Job))
}

// NewJob has the arguments of form jobs add.
type NewJob struct {
	JobRequest
	Cron      string `json:"cron"`
	Zone      string `json:"zone"`
	Command   string `json:"command"`
	TimeLimit string `json:"time_limit"`
}

func addJob(ctx context.Context, c *client.Client, i api.Instance, r NewJob) (none route.None, _ error) {
	limit, err := time.ParseDuration(cmp.Or(r.TimeLimit, "0"))
	if err != nil || r.TimeLimit != "" && limit < time.Second {
		return none, usererr.Errorf(api.ExitUsage, "the time limit %q is not between 1s and 168h", r.TimeLimit).Hint("write it like 90s, 30m or 2h")
	}
	job, err := jobs.Define(r.Job, r.Cron, r.Zone, []string{r.Command}, limit)
	if err == nil {
		_, err = jobs.Set(ctx, c, i, job)
	}
	return none, err
}

// PauseRequest pauses or resumes all jobs of an app.
type PauseRequest struct {
	Request
	Paused bool `json:"paused"`
}

func pauseJobs(ctx context.Context, c *client.Client, i api.Instance, r PauseRequest) (route.None, error) {
	return route.None{}, jobs.Pause(ctx, c, i, r.Paused)
}
