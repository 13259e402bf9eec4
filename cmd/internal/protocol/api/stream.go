package api

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"strings"

	"github.com/formthefog/formation/internal/codes"
)

// MaxHeader limits the JSON line that opens a proxy or exec stream, in bytes.
const MaxHeader = 64 << 10

// ProxyRequest opens a ProtoProxy stream on the replica's host. After a
// StreamReply with OK set both sides are raw bytes; half-close is carried.
type ProxyRequest struct {
	Instance string `json:"instance"` // instance ID
	Slot     int    `json:"slot"`
	Port     int    `json:"port"` // guest TCP port, 1–65535
}

// PublicRequest opens a ProtoPublic stream on the replica's host. The host accepts it only from
// nodes of the network, and only for public ports. After a StreamReply with OK set, TCP is raw
// bytes with half-close. Each UDP datagram follows its length in two big-endian bytes.
type PublicRequest struct {
	Instance string `json:"instance"`
	Slot     int    `json:"slot"`
	Port     int    `json:"port"`
	Proto    string `json:"proto"` // "tcp" or "udp"
}

// ExecRequest opens a ProtoExec stream on the replica's host. After a
// StreamReply with OK set the bytes are the framed standard streams of package
// fogvm/guestwire.
type ExecRequest struct {
	Instance string          `json:"instance"`
	Slot     int             `json:"slot"`
	Exec     json.RawMessage `json:"exec"` // a guest.ExecRequest
}

// VolumesRequest opens a ProtoVolumes stream on the replica's host. After a StreamReply with OK
// set, one side sends the disk of a checkpoint in the format of package vmhost. The host sends a
// VolumesReply before it sends the disk, or after it has received the disk.
type VolumesRequest struct {
	Instance   string `json:"instance"`
	Slot       int    `json:"slot"`
	Checkpoint string `json:"checkpoint"`
	Receive    bool   `json:"receive,omitempty"` // the client sends, and the host stores a new checkpoint
	Why        string `json:"why,omitempty"`
	// Restore is like Receive, but the host stores the data of the restore whose ID is Checkpoint.
	Restore bool `json:"restore,omitempty"`

	// With WithDisk the host, and with Disk the client of
	// a Restore, first sends the replica's disk. The volumes follow unless NoVolumes is set, or
	// VolumesReply.Size is 0.
	WithDisk  bool        `json:"with_disk,omitempty"`
	Disk      *DiskTarget `json:"disk,omitempty"`
	NoVolumes bool        `json:"no_volumes,omitempty"`
}

// VolumesReply carries the size of the disk that follows, or an error.
type VolumesReply struct {
	Size     int64      `json:"size,omitempty"`
	DiskSize int64      `json:"disk_size,omitempty"` // of what precedes the volumes; see VolumesRequest.WithDisk
	Error    string     `json:"error,omitempty"`
	Exit     int        `json:"exit,omitempty"`
	Code     codes.Code `json:"-"` // see WriteHeader
}

// Err returns the reply's error as a Problem, or nil.
func (r VolumesReply) Err() error {
	if r.Error == "" {
		return nil
	}
	return StreamReply{Error: r.Error, Exit: r.Exit, Code: r.Code}.Err()
}

// StreamReply answers a ProxyRequest, PublicRequest, ExecRequest or VolumesRequest.
type StreamReply struct {
	OK    bool       `json:"ok"`
	Error string     `json:"error,omitempty"`
	Exit  int        `json:"exit,omitempty"` // an exit code of this package
	Code  codes.Code `json:"-"`              // see WriteHeader
}

// WriteHeader writes v as one JSON line of at most MaxHeader bytes. The code of a reply follows on the
// same line as a JSON string: version bac285a6 refuses an unknown field, and reads the code there.
func WriteHeader(w io.Writer, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("stream header: %w", err)
	}
	var code codes.Code
	switch r := v.(type) {
	case StreamReply:
		code = r.Code
	case VolumesReply:
		code = r.Code
	}
	if code.IsValid() {
		b = fmt.Appendf(b, " %q", code)
	}
	if len(b)+1 > MaxHeader {
		return Problemf(ExitUsage, "the stream header has %d bytes; at most %d are allowed", len(b), MaxHeader-1)
	}
	_, err = w.Write(append(b, '\n'))
	return err
}

// ReadHeader reads one JSON line of at most MaxHeader bytes into v. It reads one byte at a time, so
// it consumes nothing after the line.
func ReadHeader(r io.Reader, v any) error {
	var line bytes.Buffer
	var b [1]byte
	for {
		if _, err := io.ReadFull(r, b[:]); err != nil {
			return fmt.Errorf("stream header: %w", err)
		}
		if b[0] == '\n' {
			break
		}
		if line.Len() >= MaxHeader-1 {
			return Problemf(ExitUsage, "the stream header is over %d bytes", MaxHeader)
		}
		line.WriteByte(b[0])
	}
	dec := json.NewDecoder(&line)
	dec.DisallowUnknownFields()
	if err := dec.Decode(v); err != nil {
		return Problemf(ExitUsage, "stream header: %v", err)
	}
	// Without a readable code, Err derives one from the text.
	switch r := v.(type) {
	case *StreamReply:
		_ = dec.Decode(&r.Code)
	case *VolumesReply:
		_ = dec.Decode(&r.Code)
	}
	return nil
}

// Err returns nil for an OK reply, and a Problem otherwise.
func (r StreamReply) Err() error {
	if r.OK {
		return nil
	}
	detail, hint, _ := strings.Cut(r.Error, hintPrefix)
	p := Problemf(cmp.Or(r.Exit, ExitFailed), "%s", detail).WithHint(hint).WithCode(r.Code)
	p.fillCode()
	return p
}

// hintPrefix separates a hint from the text of StreamReply.Error. Version bac285a6 refuses
// a reply with a new field, and looks for the hint there.
const hintPrefix = "\nhint: "

// ReplyOf returns the StreamReply that reports err, which may be nil.
func ReplyOf(err error) StreamReply {
	if err == nil {
		return StreamReply{OK: true}
	}
	p := asProblem(err)
	r := StreamReply{Error: err.Error(), Exit: ExitCode(err), Code: p.Code}
	if p.Hint != "" {
		r.Error += hintPrefix + p.Hint
	}
	return r
}
