// Package jobtable answers a host's calls about scheduled jobs, for the agent and for fake VMs. A run that the
// table remembers never starts again. The table does not outlive a boot.
package jobtable

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/applog"
	"github.com/formthefog/formation/internal/wakeup"
)

// Starter starts a command that writes to out, and later calls end once. It returns false if the guest
// cannot run jobs now.
type Starter func(call guestwire.JobCall, out io.Writer, end func(guestwire.JobAnswer)) bool

// Table has the runs of one boot. They outlive the stream that has started them, and so a restart of
// formd and a live move. The zero value is ready for use.
type Table struct {
	mu   sync.Mutex
	boot string
	runs []*jobRun // oldest first
}

type jobRun struct {
	id, job string
	output  *applog.Buffer
	ended   chan struct{}
	result  guestwire.JobAnswer // set before ended closes
}

// maxJobRuns is how many runs a Table remembers, unless they go on. Only the last of each job keeps its output.
const maxJobRuns = 512

// Serve answers a request, and reports whether it was a JobCommand.
func (t *Table) Serve(ctx context.Context, req guestwire.ExecRequest, stream net.Conn, start Starter) bool {
	var call guestwire.JobCall
	if len(req.Argv) != 2 || req.Argv[0] != guestwire.JobCommand || json.Unmarshal([]byte(req.Argv[1]), &call) != nil {
		return false
	}
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		_, _ = io.Copy(io.Discard, stream) // ends with the stream
	}()
	answer, run := t.findRun(call, start)
	if run != nil {
		if call.Verb == guestwire.JobWait {
			wakeup.WaitEither(ctx, run.ended, gone)
		}
		answer = run.describe()
	}
	text, _ := json.Marshal(answer) // cannot fail
	for chunk := range slices.Chunk(text, guestwire.MaxFrame) {
		_ = guestwire.WriteFrame(stream, guestwire.FrameStdout, chunk) // a host that is gone asks again
	}
	_ = guestwire.NewFrameWriter(stream).SendExit(0)
	return true
}

// findRun returns the run of a call, or else the answer.
func (t *Table) findRun(call guestwire.JobCall, start Starter) (guestwire.JobAnswer, *jobRun) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if call.Verb == guestwire.JobHello {
		if t.boot == "" {
			t.boot = call.Boot // the host chooses it, because VMs from one template begin with the same memory
		}
		return guestwire.JobAnswer{Boot: t.boot}, nil
	}
	if call.Boot != t.boot {
		return guestwire.JobAnswer{State: guestwire.JobOtherBoot}, nil
	}
	if at := slices.IndexFunc(t.runs, func(r *jobRun) bool { return r.id == call.Run }); at >= 0 {
		return guestwire.JobAnswer{}, t.runs[at]
	}
	run, began := &jobRun{id: call.Run, job: call.Job, output: applog.NewBuffer(guestwire.MaxJobOutput), ended: make(chan struct{})}, time.Now()
	end := func(result guestwire.JobAnswer) {
		run.result, run.result.Millis = result, time.Since(began).Milliseconds()
		close(run.ended)
	}
	if call.Verb != guestwire.JobStart || len(call.Argv) == 0 || !start(call, run.output, end) {
		end(guestwire.JobAnswer{State: guestwire.JobRefused})
		run.job = ""
	}
	for _, earlier := range t.runs {
		if earlier.job == run.job {
			earlier.output.Discard()
		}
	}
	if at := slices.IndexFunc(t.runs, func(r *jobRun) bool { return wakeup.IsClosed(r.ended) }); at >= 0 && len(t.runs) >= maxJobRuns {
		t.runs = slices.Delete(t.runs, at, at+1)
	}
	t.runs = append(t.runs, run)
	return guestwire.JobAnswer{}, run
}

func (r *jobRun) describe() guestwire.JobAnswer {
	answer := guestwire.JobAnswer{State: guestwire.JobRunning}
	if wakeup.IsClosed(r.ended) {
		answer = r.result
	}
	answer.Output, answer.Dropped = r.output.Peek()
	return answer
}
