package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/app/jobs"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/schedule"
)

func newJobsCommand(a *app) *cobra.Command {
	list := func(use string) *cobra.Command {
		return &cobra.Command{
			Use: use + " INSTANCE", Short: "show an instance's scheduled jobs and their last runs", Args: argsBetween(1, 1, "one INSTANCE"),
			RunE: a.onInstance(func(ctx context.Context, c *client.Client, i api.Instance, _ []string) error {
				return a.printJobs(ctx, c, i)
			}),
		}
	}
	pause := func(use, short, done string) *cobra.Command {
		return &cobra.Command{
			Use: use + " INSTANCE", Short: short, Args: argsBetween(1, 1, "one INSTANCE"),
			RunE: a.onInstance(func(ctx context.Context, c *client.Client, i api.Instance, _ []string) error {
				if err := jobs.Pause(ctx, c, i, use == "pause"); err != nil {
					return err
				}
				return a.answerChange(i, done)
			}),
		}
	}
	c := list("jobs")
	c.Long = `A job runs once per instance, in a ready replica, as the app's user and with its variables, secrets
and volumes. Jobs come from SCHEDULE lines in a Formfile, x-formation in a compose file, and form jobs add.`
	c.AddCommand(list("ls"), newJobsAddCommand(a), newJobsRmCommand(a), newJobsRunCommand(a), newJobsLogsCommand(a),
		pause("pause", "let the jobs' due times pass without a run", "its jobs are paused"),
		pause("resume", "run the jobs again from their next due time", "its jobs run on schedule"))
	return c
}

func newJobsAddCommand(a *app) *cobra.Command {
	var zone string
	var limit time.Duration
	c := &cobra.Command{
		Use: "add INSTANCE JOB CRON -- COMMAND [ARG...]", Short: "add or replace a job; no VM restarts",
		Long: `CRON is minute, hour, day, month and weekday in quotes, or a word such as @daily. A whole command
in quotes runs in /bin/sh; several arguments run without a shell.`,
		Example: `  form jobs add web clean-up "30 2 * * *" --zone Europe/Berlin -- ./clean-up --days 30
  form jobs add db dump @daily -- sh -c 'pg_dumpall >/data/dump.sql'`,
		Args: argsBetween(4, -1, "an INSTANCE, a name for the job, a schedule in quotes, and a command"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if at := cmd.ArgsLenAtDash(); at >= 0 && at != 3 {
				return usererr.Errorf(api.ExitUsage, "an INSTANCE, a name for the job and a schedule in quotes come before --; %d arguments given", at).
					Hint("usage: %s", cmd.UseLine())
			}
			if cmd.Flags().Changed("time-limit") && limit < time.Second {
				return usererr.Errorf(api.ExitUsage, "--time-limit must be between 1s and 168h")
			}
			j, err := jobs.Define(args[1], args[2], zone, args[3:], limit)
			if err != nil {
				return err
			}
			return a.withWholeInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance) error {
				name, err := jobs.Set(cmd.Context(), c, i, j)
				if err != nil {
					return err
				}
				return a.answerChange(i, "has the job "+name)
			})
		},
	}
	c.Flags().StringVar(&zone, "zone", "", "time zone of the schedule, such as Europe/Berlin (default UTC)")
	c.Flags().DurationVar(&limit, "time-limit", 0, "end a run after this time (default 24h)")
	return c
}

func newJobsRmCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "rm INSTANCE JOB", Short: "remove a job and the record of its runs", Args: argsBetween(2, 2, "an INSTANCE and a JOB"),
		RunE: a.onInstance(func(ctx context.Context, c *client.Client, i api.Instance, args []string) error {
			name := jobs.ResolveName(i, args[1])
			if err := jobs.Remove(ctx, c, i, name); err != nil {
				return err
			}
			return a.answerChange(i, "removed the job "+name)
		}),
	}
}

func newJobsRunCommand(a *app) *cobra.Command {
	var detach bool
	c := &cobra.Command{
		Use: "run INSTANCE JOB", Short: "run a job now, and show its output", Args: argsBetween(2, 2, "an INSTANCE and a JOB"),
		Long: "Waits for the end of the run, and exits with its exit code. The run goes on if you interrupt this command.",
		RunE: a.onInstance(func(ctx context.Context, c *client.Client, i api.Instance, args []string) error {
			r, err := jobs.Start(ctx, c, i, jobs.ResolveName(i, args[1]))
			if err != nil {
				return err
			}
			if detach {
				return a.p.PrintLine(r, r.ID)
			}
			a.p.Note("started the run %s in %s/%d", r.ID, i.Name, r.Slot)
			if r, err = jobs.Await(ctx, c, i, r); err != nil {
				return err
			}
			if r.ExitCode == nil {
				return usererr.Errorf(api.ExitFailed, "the run %s has no exit code: %s", r.ID, r.Reason).
					Hint("to see the job's command and its other runs: {form jobs %s}", i.Name)
			}
			if err := a.printJobOutput(ctx, c, i, r); err != nil || r.State == "succeeded" {
				return err
			}
			return usererr.ExitStatus(cmp.Or(*r.ExitCode, api.ExitFailed))
		}),
	}
	c.Flags().BoolVarP(&detach, "detach", "d", false, "print the run's ID, and do not wait")
	return c
}

func newJobsLogsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "logs INSTANCE [JOB|RUN]", Short: "show the output of a run; by default, of the last one",
		Args: argsBetween(1, 2, "an INSTANCE, and optionally a JOB or a RUN"),
		RunE: a.onInstance(func(ctx context.Context, c *client.Client, i api.Instance, args []string) error {
			report, err := jobs.Report(ctx, c, i)
			if err != nil {
				return err
			}
			r, err := jobs.FindRun(i, report, jobs.ResolveName(i, argOr(args, 1, "")))
			if err != nil {
				return err
			}
			return a.printJobOutput(ctx, c, i, r)
		}),
	}
}

func (a *app) printJobOutput(ctx context.Context, c *client.Client, i api.Instance, r api.JobRun) error {
	out, err := jobs.Output(ctx, c, i, r)
	if err != nil {
		return err
	}
	if out.Dropped > 0 {
		a.p.Note("the first %s of the output are not kept", phrase.Bytes(uint64(out.Dropped)))
	}
	defer a.p.Note("run %s of %s: %s", r.ID, r.Job, describeJobResult(r))
	text := strings.ToValidUTF8(string(out.Output), "\uFFFD")
	return a.p.PrintResult(struct {
		api.JobRun
		Output  string `json:"output"`
		Dropped int64  `json:"dropped_bytes"`
	}{r, text, out.Dropped}, func(w io.Writer) { fmt.Fprint(w, strings.ReplaceAll(text, "\r\n", "\n")) })
}

func describeJobResult(r api.JobRun) string {
	text := r.State
	if r.Reason != "" {
		text += ": " + r.Reason
	}
	if r.Missed > 0 {
		text += fmt.Sprintf(", after %s", phrase.Count(r.Missed, "missed run"))
	}
	return text
}

// shownRuns is how many runs of each job the table has.
const shownRuns = 5

func (a *app) printJobs(ctx context.Context, c *client.Client, i api.Instance) error {
	report, err := jobs.Report(ctx, c, i)
	if err != nil {
		return err
	}
	if len(report.Jobs) == 0 {
		a.p.Note("%s has no scheduled jobs\nhint: to add one: {form jobs add --help}", i.Name)
	}
	defer a.noteJobs(i, report.Jobs)
	var jobRows, runRows [][]string
	for _, j := range report.Jobs {
		zone, err := schedule.LoadZone(j.Zone)
		if err != nil { // of a newer version
			zone = time.UTC
		}
		next := j.Waits
		if j.Next != nil {
			next = j.Next.In(zone).Format("2006-01-02 15:04 MST")
		}
		command := cmp.Or(textIf(j.SealedCommand != "", "(sealed)"), strings.Join(strings.Fields(phrase.CommandLine(j.Command...)), " "))
		jobRows = append(jobRows, []string{j.Name, j.Cron, cmp.Or(j.Zone, "UTC"), next, command})
		var rows [][]string
		for _, r := range report.Runs {
			if r.Job != j.Name {
				continue
			}
			exit, took := "", ""
			if r.ExitCode != nil {
				exit, took = strconv.Itoa(*r.ExitCode), time.Duration(r.Seconds*float64(time.Second)).Round(100*time.Millisecond).String()
			}
			rows = append(rows, []string{r.ID, r.Job, r.Started.In(zone).Format("2006-01-02 15:04:05 MST"), took, exit,
				fmt.Sprintf("%d on %s", r.Slot, c.NodeName(ctx, r.Node)), describeJobResult(r)})
		}
		runRows = append(runRows, rows[max(0, len(rows)-shownRuns):]...)
	}
	return a.p.PrintResult(report, func(w io.Writer) {
		if len(jobRows) > 0 {
			cli.Table(w, []string{"JOB", "SCHEDULE", "ZONE", "NEXT", "COMMAND"}, jobRows)
		}
		if len(runRows) > 0 {
			fmt.Fprintln(w)
			cli.Table(w, []string{"RUN", "JOB", "STARTED", "TOOK", "EXIT", "REPLICA", "RESULT"}, runRows)
		}
	})
}

// noteJobs warns about the jobs that have failed or cannot start.
func (a *app) noteJobs(i api.Instance, list []api.JobStatus) {
	for _, j := range list {
		switch {
		case a.p.JSON:
		case j.Problem != "":
			a.p.Warn("the job %s of %s %s\nhint: to see its last output: {form jobs logs %[2]s %[1]s}", j.Name, i.Name, j.Problem)
		case j.Waits != "":
			a.p.Note("the job %s of %s waits: %s", j.Name, i.Name, j.Waits)
		}
	}
}

// askJobStatuses returns the states of the jobs of instances, by ID. It causes no password prompt.
func (a *app) askJobStatuses(ctx context.Context, c *client.Client, list []api.Instance) map[string][]api.JobStatus {
	all := map[string][]api.JobStatus{}
	for _, i := range list {
		if len(i.Spec.Jobs) == 0 {
			continue
		}
		if !c.MayAskNodes(i) {
			a.p.Note("hint: the state of the jobs of %s needs its owner's key: {form jobs %[1]s}", i.Name)
			continue
		}
		report, err := jobs.Report(ctx, c, i)
		all[i.ID] = report.Jobs
		if err != nil {
			a.p.Warn("the state of the jobs of %s is unknown: %v", i.Name, err)
		}
	}
	return all
}
