package variables

import (
	"cmp"
	"fmt"
	"maps"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/variable"
)

// SealJobs returns jobs with sealed commands. A command that equals the one in before stays as it is there, so that it
// makes no change. With sealsOlder, that holds only for those that were sealed.
func (w *Sealer) SealJobs(jobs, before map[string]appspec.Job, sealsOlder bool) map[string]appspec.Job {
	jobs = maps.Clone(jobs)
	for name, j := range jobs { // any order: the jobs are independent
		value, was := jobspec.JoinCommand(j.Command), jobspec.JoinCommand(before[name].Command)
		if _, isSealed := jobspec.FindSealed(w.instance, j.Command); !isSealed && (sealsOlder || value != was) {
			j.Command = []string{w.sealValue(jobspec.CommandName, value, was)}
			jobs[name] = j
		}
	}
	return jobs
}

// OpenJobs returns the jobs of the instance with this ID in plain text. After an error, only the others are plain.
func OpenJobs(c *client.Client, id string, jobs map[string]appspec.Job) (_ map[string]appspec.Job, failure error) {
	jobs = maps.Clone(jobs)
	for name, j := range jobs { // any order: any error will do
		var err error
		if j.Command, err = openCommand(c, id, j.Command); err != nil {
			failure = cmp.Or(failure, fmt.Errorf("the command of the job %s: %w", name, variable.ErrNotOpened))
		}
		jobs[name] = j
	}
	return jobs, failure
}

// RevealJob returns a job of the instance with this ID with its command, if the caller can open that.
func RevealJob(c *client.Client, id string, j api.Job) api.Job {
	if command, err := openCommand(c, id, []string{j.SealedCommand}); err == nil && j.SealedCommand != "" {
		j.Command, j.SealedCommand = command, ""
	}
	return j
}

func openCommand(c *client.Client, id string, command []string) ([]string, error) {
	return jobspec.OpenCommand(id, command, func(v variable.Sealed) (string, error) {
		value, _, err := open(c, v)
		return value, err
	})
}
