package meshagent

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// Version is the version of the protocol on the mesh agent's socket. A form that finds another version
// stops that mesh agent and starts its own.
const Version = 1

// maxLine limits a line on the socket, in bytes.
const maxLine = 16 << 10

// The socket carries JSON lines: the client sends a request, and the mesh agent sends one reply. After
// "reach" the client may send "dial" on the same connection. After the reply to "dial", the
// connection carries the raw bytes to and from the guest.
const (
	opStatus = "status"
	opStop   = "stop" // supported by every version
	opReach  = "reach"
	opDial   = "dial"
)

type request struct {
	Version int    `json:"version"`
	Op      string `json:"op"`
	Target  Target `json:"target,omitzero"`
	Port    uint16 `json:"port,omitempty"`
	// Hasty applies to "reach". The client has a fallback, and does not want to wait for a peer
	// that is known to be silent.
	Hasty bool `json:"hasty,omitempty"`
}

type reply struct {
	Version int     `json:"version"`
	Error   string  `json:"error,omitempty"`
	Kind    string  `json:"kind,omitempty"` // of the error
	Status  *Status `json:"status,omitempty"`
}

// errorKinds lists the errors that a client distinguishes, with their names on the socket. A reply
// has the first kind that matches its error.
var errorKinds = []struct {
	kind string
	err  error
}{{"version", ErrVersion}, {"unlisted", ErrUnlisted}, {"no-peer", ErrNoPeer}, {"refused", ErrRefused}, {"silent", ErrSilent}}

// ErrVersion means that the mesh agent uses another protocol version.
var ErrVersion = errors.New("the mesh agent runs another version of form")

// ErrRefused means that the guest was reached and nothing listens on the port.
var ErrRefused = errors.New("connection refused")

// Status is the state of a mesh agent.
type Status struct {
	PID         int          `json:"pid"`
	Since       time.Time    `json:"since"`
	Owner       stmt.Key     `json:"owner"`
	Device      stmt.Key     `json:"device"`
	MeshKey     string       `json:"mesh_key"`
	Address     string       `json:"address"`
	Connections int          `json:"connections"`
	Error       string       `json:"error,omitempty"` // of the last attempt to update the peers
	Peers       []PeerStatus `json:"peers"`           // never null
}

// PeerStatus is one replica or node in a [Status].
type PeerStatus struct {
	Instance  string     `json:"instance"` // "" for a node
	Name      string     `json:"name"`
	Slot      int        `json:"slot"`
	Node      stmt.Key   `json:"node"`
	MeshKey   string     `json:"mesh_key"`
	Address   string     `json:"address"`
	Address6  string     `json:"address6"`
	Handshake *time.Time `json:"handshake"` // null: none
	Silent    bool       `json:"silent"`    // recently did not answer, so hasty clients do not wait
	Received  int64      `json:"received_bytes"`
	Sent      int64      `json:"sent_bytes"`
}

func (r reply) toError() error {
	if r.Error == "" {
		return nil
	}
	for _, k := range errorKinds {
		if k.kind == r.Kind {
			return fmt.Errorf("%w: %s", k.err, r.Error)
		}
	}
	return errors.New(r.Error)
}

func errorReply(err error) reply {
	r := reply{Version: Version, Error: err.Error()}
	for _, k := range errorKinds {
		if errors.Is(err, k.err) {
			r.Kind = k.kind
			break
		}
	}
	return r
}

func writeLine(w io.Writer, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("agent: %w", err)
	}
	_, err = w.Write(append(b, '\n'))
	return err
}

// readLine decodes one line into v. It reads byte by byte, to consume nothing after the line.
func readLine(r io.Reader, most int, v any) error {
	var line bytes.Buffer
	var b [1]byte
	for {
		if _, err := io.ReadFull(r, b[:]); err != nil {
			return err
		}
		if b[0] == '\n' {
			break
		}
		if line.Len() >= most {
			return fmt.Errorf("agent: a line is over %d bytes", most)
		}
		line.WriteByte(b[0])
	}
	if err := json.Unmarshal(line.Bytes(), v); err != nil {
		return fmt.Errorf("agent: %w", err)
	}
	return nil
}
