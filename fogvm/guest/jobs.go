package guest

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/internal/wakeup"
)

// JobCommand, followed by a JobCall in JSON, asks the agent about the runs of scheduled jobs. The agent
// prints a JobAnswer. The call is an argument, because older shims drop new fields of an ExecRequest.
const JobCommand = "formation-job"

// MaxJobOutput is how many bytes of a run's output are kept, from its end.
const MaxJobOutput = 64 << 10

// Verbs of a JobCall. A run that the agent does not know when it is asked can never start afterwards.
const (
	JobHello = "hello" // names this boot JobCall.Boot, unless it has a name
	JobStart = "start"
	JobPeek  = "peek"
	JobWait  = "wait" // answers when the run has ended
)

// JobCall is the argument of JobCommand.
type JobCall struct {
	Verb    string   `json:"verb"`
	Boot    string   `json:"boot"`
	Run     string   `json:"run,omitempty"`
	Job     string   `json:"job,omitempty"`
	Argv    []string `json:"argv,omitempty"`
	Seconds uint64   `json:"seconds,omitempty"` // the time limit
}

// States in a JobAnswer.
const (
	JobOtherBoot   = "other-boot"
	JobRefused     = "refused" // the run has not started, and never will
	JobRunning     = "running"
	JobExited      = "exited"
	JobNotStarted  = "not-started" // Reason says why
	JobTimedOut    = "timed-out"
	JobInterrupted = "interrupted" // the VM stops
)

// JobAnswer describes a run. The host must not trust it.
type JobAnswer struct {
	Boot    string `json:"boot"`
	State   string `json:"state,omitempty"`
	Exit    int    `json:"exit,omitempty"`
	Reason  string `json:"reason,omitempty"`
	Millis  int64  `json:"ms,omitempty"`
	Output  []byte `json:"output,omitempty"`
	Dropped int64  `json:"dropped,omitempty"`
}

// JobStarter starts a command that writes to out, and later calls end once. It returns false if the guest
// cannot run jobs now.
type JobStarter func(call JobCall, out io.Writer, end func(JobAnswer)) bool

// JobTable has the runs of one boot. They outlive the stream that has started them, and so a restart of
// formd and a live move. The zero value is ready for use.
type JobTable struct {
	mu   sync.Mutex
	boot string
	runs []*jobRun // oldest first
}

type jobRun struct {
	id, job string
	output  *outputBuffer
	ended   chan struct{}
	result  JobAnswer // set before ended closes
}

// maxJobRuns is how many runs a JobTable remembers, unless they go on. Only the last of each job keeps its output.
const maxJobRuns = 512

// Serve answers a request, and reports whether it was a JobCommand.
func (t *JobTable) Serve(ctx context.Context, req ExecRequest, stream net.Conn, start JobStarter) bool {
	var call JobCall
	if len(req.Argv) != 2 || req.Argv[0] != JobCommand || json.Unmarshal([]byte(req.Argv[1]), &call) != nil {
		return false
	}
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		_, _ = io.Copy(io.Discard, stream) // ends with the stream
	}()
	answer, run := t.findRun(call, start)
	if run != nil {
		if call.Verb == JobWait {
			select {
			case <-run.ended:
			case <-gone:
			case <-ctx.Done():
			}
		}
		answer = run.describe()
	}
	text, _ := json.Marshal(answer) // cannot fail
	for chunk := range slices.Chunk(text, MaxFrame) {
		_ = WriteFrame(stream, FrameStdout, chunk) // a host that is gone asks again
	}
	_ = WriteFrame(stream, FrameExit, encodeExit(0))
	return true
}

// findRun returns the run of a call, or else the answer.
func (t *JobTable) findRun(call JobCall, start JobStarter) (JobAnswer, *jobRun) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if call.Verb == JobHello {
		if t.boot == "" {
			t.boot = call.Boot // the host chooses it, because VMs from one template begin with the same memory
		}
		return JobAnswer{Boot: t.boot}, nil
	}
	if call.Boot != t.boot {
		return JobAnswer{State: JobOtherBoot}, nil
	}
	if at := slices.IndexFunc(t.runs, func(r *jobRun) bool { return r.id == call.Run }); at >= 0 {
		return JobAnswer{}, t.runs[at]
	}
	run, began := &jobRun{id: call.Run, job: call.Job, output: newOutputBuffer(MaxJobOutput), ended: make(chan struct{})}, time.Now()
	end := func(result JobAnswer) {
		run.result, run.result.Millis = result, time.Since(began).Milliseconds()
		close(run.ended)
	}
	if call.Verb != JobStart || len(call.Argv) == 0 || !start(call, run.output, end) {
		end(JobAnswer{State: JobRefused})
		run.job = ""
	}
	for _, earlier := range t.runs {
		if earlier.job == run.job {
			earlier.output.mu.Lock()
			earlier.output.dropped += int64(len(earlier.output.buf))
			earlier.output.buf, earlier.output.tail = nil, nil
			earlier.output.mu.Unlock()
		}
	}
	if at := slices.IndexFunc(t.runs, func(r *jobRun) bool { return wakeup.IsClosed(r.ended) }); at >= 0 && len(t.runs) >= maxJobRuns {
		t.runs = slices.Delete(t.runs, at, at+1)
	}
	t.runs = append(t.runs, run)
	return JobAnswer{}, run
}

func (r *jobRun) describe() JobAnswer {
	answer := JobAnswer{State: JobRunning}
	if wakeup.IsClosed(r.ended) {
		answer = r.result
	}
	r.output.mu.Lock()
	defer r.output.mu.Unlock()
	answer.Output, answer.Dropped = slices.Clone(r.output.buf), r.output.dropped
	return answer
}
