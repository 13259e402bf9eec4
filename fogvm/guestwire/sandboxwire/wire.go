// Package sandboxwire has the calls that form sandbox serve makes to a guest's agent.
//
// A call uses one exec stream, which nodes relay unread. The caller sends a Call and a body. The agent answers with
// events and output, and its last event has Done set. Each frame is bounded; a caller limits their number.
package sandboxwire

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// Program is the command of the exec request.
const Program = "@sandbox"

// Op names a call.
type Op string

// The calls, and the fields of Call that each uses besides User.
const (
	SetEnv     Op = "set-env" // Command.Env, for all commands; it must be the first call
	Start      Op = "start"   // Command, Terminal, Stdin, Timeout
	Attach     Op = "attach"  // PID
	Commands   Op = "commands"
	Input      Op = "input"       // PID and the body
	CloseInput Op = "close-input" // PID
	Resize     Op = "resize"      // PID, Terminal
	Signal     Op = "signal"      // PID, Number
	Dial       Op = "dial"        // Number is the port; after the last event, the stream is the connection
	Stat       Op = "stat"        // Path
	List       Op = "list"        // Path; Number is the depth
	MakeDir    Op = "mkdir"       // Path
	Move       Op = "move"        // Path, Target
	Remove     Op = "remove"      // Path
	Read       Op = "read"        // Path
	Write      Op = "write"       // Path, Metadata and the body
)

// Call is one request.
type Call struct {
	Op       Op                    `json:"op"`
	User     string                `json:"user,omitempty"`
	Command  Command               `json:"command,omitzero"`
	Terminal *guestwire.WindowSize `json:"terminal,omitempty"`
	Stdin    bool                  `json:"stdin,omitempty"`
	Timeout  time.Duration         `json:"timeout_ns,omitempty"` // then the agent kills the command; 0: never
	PID      int                   `json:"pid,omitempty"`
	Number   int                   `json:"number,omitempty"`
	Path     string                `json:"path,omitempty"`
	Target   string                `json:"target,omitempty"`
	Metadata map[string]string     `json:"metadata,omitempty"`
}

// Command is a program to run. Its JSON is that of E2B's protocol.
type Command struct {
	Program string            `json:"cmd"`
	Args    []string          `json:"args,omitempty"`
	Env     map[string]string `json:"envs,omitempty"`
	Dir     string            `json:"cwd,omitempty"`
}

// Entry describes a file. Its JSON is that of E2B's protocol.
type Entry struct {
	Name        string            `json:"name"`
	Type        string            `json:"type,omitempty"`
	Path        string            `json:"path"`
	Size        int64             `json:"size,string"`
	Mode        uint32            `json:"mode"`
	Permissions string            `json:"permissions"`
	Owner       string            `json:"owner"`
	Group       string            `json:"group"`
	Modified    time.Time         `json:"modifiedTime"`
	LinkTarget  string            `json:"symlinkTarget,omitempty"`
	Metadata    map[string]string `json:"metadata,omitempty"`
}

// Event is a part of an answer.
type Event struct {
	PID      int      `json:"pid,omitempty"`
	Terminal bool     `json:"terminal,omitempty"` // with PID
	Command  *Command `json:"command,omitempty"`  // with PID, for Commands
	Exit     *int     `json:"exit,omitempty"`
	Entry    *Entry   `json:"entry,omitempty"`
	Done     bool     `json:"done,omitempty"`
	Error    *Error   `json:"error,omitempty"` // with Done

	Stdout, Stderr []byte `json:"-"` // they have frames of their own
	Size           int    `json:"-"` // of the event's frame, in bytes
}

// Code is the kind of an Error.
type Code string

// The codes are those of the Connect protocol.
const (
	Invalid         Code = "invalid_argument"
	NotFound        Code = "not_found"
	Exists          Code = "already_exists"
	Denied          Code = "permission_denied"
	Unauthenticated Code = "unauthenticated"
	Exhausted       Code = "resource_exhausted"
	TimedOut        Code = "deadline_exceeded"
	Unavailable     Code = "unavailable" // the SDK takes this for the end of the sandbox
	Unreachable     Code = "aborted"     // the sandbox may still exist
	Unimplemented   Code = "unimplemented"
	Internal        Code = "internal"
)

// Error is the failure of a call.
type Error struct {
	Code    Code   `json:"code"`
	Message string `json:"message"`
}

func (e *Error) Error() string { return e.Message }

// Errorf returns an *Error with this code.
func (c Code) Errorf(format string, args ...any) error {
	return &Error{c, fmt.Sprintf(format, args...)}
}

// IsCodeOf reports whether err is an *Error with this code.
func (c Code) IsCodeOf(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Code == c
}

// RecordKey is the key of a spec that makes its instance a sandbox. Nodes keep it unread, and a clone or restore drops it.
const RecordKey = "sandbox"

// Do makes a call, and passes each event but the last to handle. body and handle may be nil.
func Do(stream io.ReadWriter, call Call, body io.Reader, handle func(Event) error) error {
	err := guestwire.WriteJSON(stream, call)
	if errors.Is(err, guestwire.ErrFrame) {
		return Invalid.Errorf("the call is larger than %d bytes; put large values into a file", guestwire.MaxConfigBytes)
	}
	if err == nil && body != nil {
		if err := SendData(stream, guestwire.FrameStdin, body); err != nil {
			return err
		}
	}
	if err == nil {
		err = guestwire.WriteFrame(stream, guestwire.FrameEOF, nil)
	}
	return cmp.Or(readEvents(stream, handle), err) // an agent that has hung up may have said why
}

func readEvents(stream io.Reader, handle func(Event) error) error {
	for {
		kind, payload, err := guestwire.ReadFrame(stream)
		e := Event{Size: len(payload)}
		switch {
		case err != nil:
			return Unreachable.Errorf("the connection to the sandbox has ended: %v", err)
		case kind == guestwire.FrameStdout:
			e.Stdout = payload
		case kind == guestwire.FrameStderr:
			e.Stderr = payload
		case kind == guestwire.FrameError:
			return Unreachable.Errorf("the sandbox's node cannot reach it: %.200q", payload)
		case kind != guestwire.FrameJSON || json.Unmarshal(payload, &e) != nil:
			return fmt.Errorf("%w: type %d from the sandbox", guestwire.ErrFrame, kind)
		case e.Error != nil:
			return e.Error
		case e.Done:
			return nil
		}
		if handle != nil {
			if err := handle(e); err != nil {
				return err
			}
		}
	}
}

// SendData copies data to frames of one kind.
func SendData(stream io.Writer, kind guestwire.FrameType, data io.Reader) error {
	for buf := make([]byte, guestwire.MaxFrame); ; {
		n, err := data.Read(buf)
		if n > 0 {
			if err := guestwire.WriteFrame(stream, kind, buf[:n]); err != nil {
				return err
			}
		}
		if err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
	}
}

// Body reads the body of a call. It returns io.EOF only if the body is complete.
type Body struct {
	Stream io.Reader
	rest   []byte
	err    error
}

func (b *Body) Read(p []byte) (int, error) {
	for len(b.rest) == 0 && b.err == nil {
		switch kind, payload, err := guestwire.ReadFrame(b.Stream); {
		case err == nil && kind == guestwire.FrameStdin:
			b.rest = payload
		case err == nil && kind == guestwire.FrameEOF:
			b.err = io.EOF
		default:
			b.err = io.ErrUnexpectedEOF
		}
	}
	n := copy(p, b.rest)
	b.rest = b.rest[n:]
	return n, b.err
}
