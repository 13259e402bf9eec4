package ship

import (
	"context"
	"maps"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/store/rootnode"
)

// KindJobs marks the notes about scheduled jobs.
const KindJobs progress.Kind = "jobs"

// chooseJobs returns the jobs that a spec has after a ship. A ship that changes only jobs keeps the running
// pack, so the jobs in that pack may be outdated. They do not return when only its flags change.
func (r Request) chooseJobs(s *appspec.Spec, root *rootnode.Root) map[string]appspec.Job {
	if len(r.Overrides) > 0 && r.Pack.Defined() && r.Pack.String() == s.Pack {
		return s.Jobs
	}
	if previous, ok := s.Previous(); ok && r.isRollback() && previous.Pack == r.Pack.String() {
		return previous.Jobs
	}
	return jobspec.WithPack(s.Jobs, &root.Run)
}

// CheckJobs fails if the nodes would not run the jobs of a changed spec, and otherwise notes the changes.
// now is the instance before the change; it is zero for a new one.
func CheckJobs(ctx context.Context, c *client.Client, before, after appspec.Spec, now api.Instance) error {
	before, after = variables.Reveal(c, before), variables.Reveal(c, after)
	if maps.EqualFunc(before.Jobs, after.Jobs, appspec.Job.Equal) {
		return nil
	}
	if err := jobspec.Check(&after); err != nil {
		return usererr.Errorf(api.ExitUsage, "%s was not changed: %w", after.Name, err)
	}
	if err := refuseReplacedJobs(before, after); err != nil {
		return err
	}
	for _, line := range jobspec.Describe(before.Jobs, after.Jobs) {
		if !after.JobsPaused {
			progress.Note(ctx, KindJobs, "%s %s", after.Name, line)
		}
	}
	if after.JobsPaused {
		progress.Note(ctx, KindJobs, "the scheduled jobs of %s are paused\nhint: to run them: {form jobs resume %[1]s}", after.Name)
	}
	return nil
}

// refuseReplacedJobs fails if a job of the pack would take the place of a different one that the owner has added.
func refuseReplacedJobs(before, after appspec.Spec) error {
	for _, name := range slices.Sorted(maps.Keys(before.Jobs)) {
		was, next := before.Jobs[name], after.Jobs[name]
		if !was.FromPack && next.FromPack && (was.Cron != next.Cron || !slices.Equal(was.Command, next.Command)) {
			return usererr.Errorf(api.ExitFailed, "%s has an added job %s, which runs %s at %q, and the file has another of that name; nothing was changed",
				after.Name, name, phrase.CommandLine(jobspec.ShowCommand(was.Command)...), was.Cron).
				Hint("to have both, rename the job in the file").Hint("to have only the file's, first run: {form jobs rm %s %s}", after.Name, name)
		}
	}
	return nil
}
