package runner

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/replicas/jobs/ledger"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/bounded"
	"github.com/formthefog/formation/internal/codes"
)

// ErrNoVM means that a replica's VM does not run, or is stopping.
var ErrNoVM = errors.New("the replica's VM does not run")

// callTimeout limits each call that does not wait for a run.
const callTimeout = 30 * time.Second

// greetGuest returns the name of the boot of the leader's guest.
func (w *worker) greetGuest(ctx context.Context, i Instance) (boot string, err error) {
	r := ledger.Run{Slot: i.Roles.Leader.Slot, Service: i.Jobs[w.job].Service, Boot: newID()}
	answer, err := w.callGuest(ctx, r, guestwire.JobCall{Verb: guestwire.JobHello})
	if err == nil && !ledger.IsID(answer.Boot) {
		return "", errors.New("its guest gives an invalid answer")
	}
	return answer.Boot, err
}

func (w *worker) callGuest(ctx context.Context, r ledger.Run, call guestwire.JobCall) (answer guestwire.JobAnswer, err error) {
	limit := callTimeout
	if call.Verb == guestwire.JobWait {
		limit = refresh // the next step waits again
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	call.Boot, call.Run, call.Job = r.Boot, r.ID, w.job
	text, err := json.Marshal(call)
	if err != nil {
		return answer, err
	}
	conn, err := w.cfg.Exec(ctx, w.instance, r.Slot, guestwire.ExecRequest{Argv: []string{guestwire.JobCommand, string(text)}, Service: r.Service, Codes: true})
	if err != nil {
		return answer, err
	}
	out := bounded.Buffer{Max: 2 * guestwire.MaxJobOutput} // room for one answer
	if _, err := guestwire.RunExec(ctx, conn, guestwire.ExecIO{Stdout: &out, Stderr: io.Discard}); err != nil {
		return answer, codes.Of(err).Wrap(fmt.Errorf("ask the guest: %s", guestwire.ClipReason(err.Error())))
	}
	if err := json.Unmarshal(out.Bytes, &answer); err != nil || len(answer.Output) > guestwire.MaxJobOutput {
		return guestwire.JobAnswer{}, errors.New("its guest gives an invalid answer")
	}
	return answer, nil
}
