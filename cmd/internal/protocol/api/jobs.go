package api

import (
	"context"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// ProtoJobs carries the ledger of an instance's runs between the nodes that take part in its jobs.
const ProtoJobs = "jobs/1"

// Job is a scheduled job as the spec has it.
type Job struct {
	Name           string   `json:"name"`
	Cron           string   `json:"cron"`
	Zone           string   `json:"zone,omitempty"` // absent means UTC
	Command        []string `json:"command"`        // empty while it is sealed
	SealedCommand  string   `json:"sealed_command,omitempty"`
	TimeoutSeconds uint64   `json:"timeout_seconds,omitempty"` // absent means a day
	Service        string   `json:"service,omitempty"`
	FromPack       bool     `json:"from_pack"`
}

// JobsOf returns jobs in the order of their names.
func JobsOf(all map[string]appspec.Job) (out []Job) {
	for _, name := range slices.Sorted(maps.Keys(all)) {
		j := all[name]
		job := Job{Name: name, Cron: j.Cron, Zone: j.Zone, Command: j.Command, TimeoutSeconds: j.Seconds, Service: j.Service, FromPack: j.FromPack}
		if box, isSealed := jobspec.FindSealed("", j.Command); isSealed {
			job.Command, job.SealedCommand = []string{}, box.Text
		}
		out = append(out, job)
	}
	return out
}

// JobStatus is a job with its next time.
type JobStatus struct {
	Job
	Next *time.Time `json:"next"` // null while the job cannot be due
	// LateSince is set if a run is due, and has not started for five minutes or more.
	LateSince *time.Time `json:"late_since"`
	Waits     string     `json:"waits"` // why no run can start
	// Problem is empty unless the job is late, or its last run has failed or follows missed ones.
	Problem string `json:"problem"`
}

// JobRun is one run of a job.
type JobRun struct {
	ID       string     `json:"id"`
	Job      string     `json:"job"`
	Due      *time.Time `json:"due"`   // null for a run on request
	State    string     `json:"state"` // running, succeeded, failed, timed-out, interrupted or lost
	Started  time.Time  `json:"started"`
	Seconds  float64    `json:"duration_seconds"` // 0 until it has ended
	ExitCode *int       `json:"exit_code"`
	Reason   string     `json:"reason"` // why it has no exit code
	Missed   int        `json:"missed"` // due times since the previous run that had none
	Slot     int        `json:"slot"`
	Node     stmt.Key   `json:"node"` // has the output
}

// JobReport is what a node knows about the jobs of an instance.
type JobReport struct {
	Jobs   []JobStatus `json:"jobs"`   // never null
	Runs   []JobRun    `json:"runs"`   // oldest first; never null
	Leader stmt.Key    `json:"leader"` // the node that starts runs; zero if there is none
}

// JobOutput is the end of what a run has written to stdout and stderr.
type JobOutput struct {
	Output  []byte `json:"output"`
	Dropped int64  `json:"dropped_bytes"` // before Output
}

// Jobs runs the scheduled jobs of this node's replicas.
type Jobs interface {
	Report(ctx context.Context, instance string) (JobReport, error)
	// Start returns once the run is recorded.
	Start(ctx context.Context, instance, job string) (JobRun, error)
	Output(ctx context.Context, instance, run string) (JobOutput, error)
}

func (s *server) withJobs(handle handlerOf[appspec.Spec]) handler {
	return s.withOwnInstance(func(r *http.Request, spec appspec.Spec) (any, error) {
		if s.Jobs == nil {
			return nil, Problemf(ExitFailed, "this node runs no jobs")
		}
		return handle(r, spec)
	})
}

func (s *server) reportJobs(r *http.Request, spec appspec.Spec) (any, error) {
	return s.Jobs.Report(r.Context(), spec.ID)
}

func (s *server) startJob(r *http.Request, spec appspec.Spec) (any, error) {
	run, err := s.Jobs.Start(r.Context(), spec.ID, r.PathValue("job"))
	if err == nil {
		s.OnUse(Use{Caller: CallerOf(r.Context()), Instance: spec, Slot: run.Slot, Kind: UseExec, Action: "run the job " + run.Job + " in"})
	}
	return run, err
}

func (s *server) readJobOutput(r *http.Request, spec appspec.Spec) (any, error) {
	return s.Jobs.Output(r.Context(), spec.ID, r.PathValue("run"))
}

// JobReport returns an instance's jobs and runs.
func (c *Client) JobReport(ctx context.Context, id string) (JobReport, error) {
	return get[JobReport](ctx, c, instancePath(id)+"/jobs")
}

// StartJob starts a run now. Only the JobReport's Leader can.
func (c *Client) StartJob(ctx context.Context, id, job string) (JobRun, error) {
	return send[JobRun](ctx, c, http.MethodPost, instancePath(id)+"/jobs/"+url.PathEscape(job)+"/runs", struct{}{})
}

// JobOutput returns the output of a run whose Node answers.
func (c *Client) JobOutput(ctx context.Context, id, run string) (JobOutput, error) {
	return get[JobOutput](ctx, c, instancePath(id)+"/runs/"+url.PathEscape(run)+"/output")
}
