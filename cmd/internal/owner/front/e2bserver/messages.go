package e2bserver

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/sandbox"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm/guestwire/sandboxwire"
	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/codes"
)

// streamType marks a stream of the Connect protocol. Each message follows a byte of flags and four bytes of length.
const streamType = "application/connect+json"

const lastMessage = 2 // a flag

type object = map[string]any

func refuse(what string) error {
	return sandboxwire.Unimplemented.Errorf("form sandbox serve does not support %s; docs/how-to/run-an-agents-code.md lists what works", what)
}

// decodeMessage refuses fields that v lacks. An empty body leaves v unchanged.
func decodeMessage(body io.Reader, isStream bool, v any) error {
	data, err := io.ReadAll(io.LimitReader(body, maxRequest+1))
	switch {
	case err != nil:
		return err
	case len(data) > maxRequest:
		return sandboxwire.Invalid.Errorf("the request is larger than %d bytes; send large data as a file", maxRequest)
	case isStream && (len(data) < 5 || data[0] != 0 || int(binary.BigEndian.Uint32(data[1:])) != len(data)-5):
		return sandboxwire.Invalid.Errorf("the request is not one uncompressed message of the Connect protocol")
	case isStream:
		data = data[5:]
	case len(data) == 0:
		return nil
	}
	d := json.NewDecoder(bytes.NewReader(data))
	d.DisallowUnknownFields()
	if err = d.Decode(v); err == nil && !json.Valid(data) {
		err = errors.New("text follows the JSON")
	}
	if err != nil {
		return sandboxwire.Invalid.Errorf("%v", refuse(fmt.Sprintf("this request (%.200v)", err)))
	}
	return nil
}

// withBody makes a handler from a function that takes the request's message.
func withBody[T any](serve func(*request, T) error) handler {
	return func(r *request) error {
		var body T
		if err := decodeMessage(r.Body, r.isStream(), &body); err != nil {
			return err
		}
		return serve(r, body)
	}
}

func (r *request) isStream() bool { return r.Header.Get("Content-Type") == streamType }

// checkQuery refuses all other parameters than these.
func (r *request) checkQuery(known ...string) (url.Values, error) {
	query, err := url.ParseQuery(r.URL.RawQuery)
	for name := range query {
		if !slices.Contains(known, name) {
			err = refuse(fmt.Sprintf("the parameter %.80q", name))
		}
	}
	if err != nil {
		return nil, sandboxwire.Invalid.Errorf("%v", err)
	}
	return query, nil
}

// answer sends v, which may be nil, unless the call has failed.
func (r *request) answer(status int, v any, failed error) error {
	if failed != nil {
		return failed
	}
	r.w.Header().Set("Content-Type", "application/json")
	r.w.WriteHeader(status)
	if v == nil {
		return nil
	}
	return json.NewEncoder(r.w).Encode(v)
}

func (r *request) sendMessage(flags byte, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	r.w.Header().Set("Content-Type", streamType)
	_, err = r.w.Write(append(binary.BigEndian.AppendUint32([]byte{flags}, uint32(len(data))), data...))
	return cmp.Or(err, http.NewResponseController(r.w).Flush())
}

var statusOfCode = map[sandboxwire.Code]int{
	sandboxwire.Invalid: 400, sandboxwire.Unauthenticated: 401, sandboxwire.Denied: 403, sandboxwire.NotFound: 404, sandboxwire.Exists: 409,
	sandboxwire.Unimplemented: 501, sandboxwire.Unavailable: 502, sandboxwire.TimedOut: 504, sandboxwire.Exhausted: 507,
	sandboxwire.Unreachable: 504, // after 503, the SDK would repeat a call that may have had an effect
}

var codeOfExit = map[int]sandboxwire.Code{
	api.ExitUsage: sandboxwire.Invalid, api.ExitNotFound: sandboxwire.NotFound, api.ExitNotAllowed: sandboxwire.Denied, api.ExitTimeout: sandboxwire.TimedOut,
	api.ExitUnreachable: sandboxwire.Unreachable,
}

// answerError uses the codes by which the SDK tells a missing sandbox from a missing file or command.
func (r *request) answerError(err error) error {
	text, hints, exit := client.Explain(err)
	e := sandboxwire.Error{Code: cmp.Or(codeOfExit[exit], sandboxwire.Internal), Message: clip.KeepStart(advice.WithHints(text, hints...).String(), 4<<10)}
	switch coded, hasCode := errors.AsType[*sandboxwire.Error](err); {
	case hasCode && statusOfCode[coded.Code] != 0:
		e.Code = coded.Code
	case r.toGuest && (errors.Is(err, sandbox.ErrNotFound) || errors.Is(err, sandbox.ErrPaused) || exit == api.ExitNotFound):
		e.Code = sandboxwire.Unavailable
	case errors.Is(err, sandbox.ErrNotFound):
		e.Code = sandboxwire.NotFound
	case errors.Is(err, sandbox.ErrPaused):
		e.Code = sandboxwire.Exists
	}
	if e.Code == sandboxwire.Unreachable && r.Pattern == healthRoute {
		e.Code = sandboxwire.Unavailable // isRunning must answer false, and not throw
	}
	status := cmp.Or(statusOfCode[e.Code], http.StatusInternalServerError)
	if isAtLimit(err) {
		status = http.StatusTooManyRequests // the SDK's RateLimitError, after which programs try again
	}
	if r.isStream() && (r.isAdmitted || e.Code == sandboxwire.Unimplemented) { // a caller that was not admitted gets a status
		return r.sendMessage(lastMessage, object{"error": e})
	} else if r.Header.Get("Connect-Protocol-Version") != "" {
		return r.answer(status, e, nil)
	}
	return r.answer(status, object{"code": status, "message": e.Message}, nil)
}

// isAtLimit reports whether this program or its node has found that the owner can have no more instances or secrets.
func isAtLimit(err error) bool {
	return errors.As(err, new(crdt.LimitError)) || codes.Of(err) == codes.LimitReached
}
