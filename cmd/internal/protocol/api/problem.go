package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"

	"github.com/formthefog/formation/internal/codes"
)

// Exit codes of form and formd.
const (
	ExitOK          = 0
	ExitFailed      = 1
	ExitUsage       = 2
	ExitNotFound    = 3
	ExitUnreachable = 4
	ExitNotAllowed  = 5
	ExitTimeout     = 6
)

// Problem is an application/problem+json error (RFC 9457). It adds the exit code for the command
// line and, optionally, a hint about the next step.
type Problem struct {
	Type   string     `json:"type"`  // always about:blank
	Title  string     `json:"title"` // the status text
	Status int        `json:"status"`
	Detail string     `json:"detail"`
	Code   codes.Code `json:"code"` // never empty
	Exit   int        `json:"exit"`
	Hint   string     `json:"hint,omitempty"`
	// Nodes names the nodes to ask instead, when this one cannot answer.
	Nodes []string `json:"nodes,omitempty"`

	cause error
}

// Cause returns why a client got no answer, or nil. errors.Is does not see it, so the exit code stays the same.
func (p *Problem) Cause() error { return p.cause }

// Error returns the detail, or the title if there is no detail.
func (p *Problem) Error() string {
	if p.Detail != "" {
		return p.Detail
	}
	return p.Title
}

// ErrorCode returns p.Code, for codes.Of.
func (p *Problem) ErrorCode() codes.Code { return p.Code }

// CodeOfExit returns the code of an error about which only the exit code is known.
func CodeOfExit(exit int) codes.Code {
	return cmp.Or(map[int]codes.Code{
		ExitUsage: codes.InvalidInput, ExitNotFound: codes.NotFound, ExitUnreachable: codes.Unreachable,
		ExitNotAllowed: codes.NotAllowed, ExitTimeout: codes.TimedOut,
	}[exit], codes.Failed)
}

// Problemf returns a Problem with an exit code and the HTTP status that corresponds to it. If an
// argument is an error with a code, the Problem has that code too.
func Problemf(exit int, format string, args ...any) *Problem {
	status := http.StatusInternalServerError
	switch exit {
	case ExitUsage:
		status = http.StatusBadRequest
	case ExitNotFound:
		status = http.StatusNotFound
	case ExitUnreachable:
		status = http.StatusBadGateway
	case ExitNotAllowed:
		status = http.StatusForbidden
	case ExitTimeout:
		status = http.StatusGatewayTimeout
	}
	code := CodeOfExit(exit)
	for _, arg := range args {
		if err, ok := arg.(error); ok && codes.Of(err) != codes.Other {
			code = codes.Of(err)
		}
	}
	return &Problem{
		Type: "about:blank", Title: http.StatusText(status), Status: status,
		Detail: fmt.Sprintf(format, args...), Code: code, Exit: exit,
	}
}

// MethodProblem returns the Problem for an HTTP method that is not allowed.
func MethodProblem(format string, args ...any) *Problem {
	return Problemf(ExitUsage, format, args...).withStatus(http.StatusMethodNotAllowed)
}

func (p *Problem) withStatus(status int) *Problem {
	p.Status, p.Title = status, http.StatusText(status)
	return p
}

// WithHint returns a copy of p with a hint.
func (p *Problem) WithHint(hint string) *Problem {
	q := *p
	q.Hint = hint
	return &q
}

// WithCode returns a copy of p with a more precise code.
func (p *Problem) WithCode(c codes.Code) *Problem {
	q := *p
	q.Code = c
	return &q
}

// ExitCode returns a Problem's exit code, ExitOK for nil, and ExitFailed for any other error.
func ExitCode(err error) int {
	if err == nil {
		return ExitOK
	}
	if p, ok := errors.AsType[*Problem](err); ok && p.Exit != 0 {
		return p.Exit
	}
	return ExitFailed
}

func asProblem(err error) *Problem {
	if p, ok := errors.AsType[*Problem](err); ok {
		return p
	}
	if tooBig, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return Problemf(ExitUsage, "the body is over %d bytes", tooBig.Limit).withStatus(http.StatusRequestEntityTooLarge)
	}
	if slow, ok := errors.AsType[net.Error](err); ok && slow.Timeout() && !errors.Is(err, context.DeadlineExceeded) {
		return Problemf(ExitTimeout, "the request did not arrive in time").withStatus(http.StatusRequestTimeout)
	}
	return Problemf(ExitFailed, "%v", err)
}

// WriteProblem answers with an error as application/problem+json.
func WriteProblem(w http.ResponseWriter, err error) {
	p := asProblem(err)
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(p.Status)
	// A write error means that the peer is gone, so it cannot be reported.
	_ = json.NewEncoder(w).Encode(p)
}
