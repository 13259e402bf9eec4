package ingress

import (
	"errors"
	"fmt"
	"net"
	"time"
)

// AnswerLimit is the key in formd's configuration that sets [Limits.Answer].
const AnswerLimit = "ingress-timeout"

// drainLimit names [Limits.Drain] in logs. It is not configurable.
const drainLimit = "drain"

// limitError means that a time limit expired while a replica was handling a request.
type limitError struct {
	name  string
	after time.Duration
}

// Error returns the text that is also sent to the client.
func (e *limitError) Error() string {
	if e.name == drainLimit {
		return fmt.Sprintf("the replica was replaced, and did not finish this request within %v", e.after)
	}
	return fmt.Sprintf("the replica did not begin its answer within %v (%s)", e.after, e.name)
}

// timeoutError returns a *limitError if a time limit caused err, and otherwise nil.
func (g *Ingress) timeoutError(b *backend, err error) error {
	var undialled *dialError
	var timeout net.Error
	switch {
	case b.hasDrainTimedOut():
		return &limitError{drainLimit, g.cfg.Limits.Drain}
	case !errors.As(err, &undialled) && errors.As(err, &timeout) && timeout.Timeout():
		return &limitError{AnswerLimit, g.cfg.Limits.Answer}
	}
	return nil
}
