package guestwire

import (
	"bytes"
	"fmt"
	"io"
	"log"
	"time"

	"github.com/hashicorp/yamux"
)

// Info is the agent's hello, which describes the booted system. The host must not trust it.
type Info struct {
	Version int    `json:"version"`
	Kernel  string `json:"kernel"`
	CPUs    int    `json:"cpus"`
	// UptimeMillis is the guest's uptime when the agent started.
	UptimeMillis int64 `json:"uptime_ms"`
	// Mark, in hexadecimal, separates the sessions of a restarted agent: see Channel. It is empty
	// if the guest does not restart its agent.
	Mark string `json:"mark,omitempty"`
	// HostMark, in hexadecimal, lets another host take the channel over: see [Channel.TakeOver].
	// The gate of a confidential guest and the agent of a service have none.
	HostMark string `json:"host_mark,omitempty"`
	// Configured is true if an earlier host has configured this agent.
	Configured bool `json:"configured,omitempty"`
}

// streamKind is the purpose of a stream. The host sends it in the stream's first message.
type streamKind string

const (
	streamControl streamKind = "control"
	streamExec    streamKind = "exec"
	streamLogs    streamKind = "logs"
	streamMesh    streamKind = "mesh" // rounds of updates, each answered by a MeshReport

	// Only a confidential guest serves these.
	streamCustody streamKind = "custody" // one custody.Call and its Reply
	streamOwner   streamKind = "owner"   // see package ownerstream
)

type openStream struct {
	Kind streamKind   `json:"kind"`
	Exec *ExecRequest `json:"exec,omitempty"`
	// Stored is the argument of Conn.LogsAfter.
	Stored int64 `json:"stored,omitempty"`
}

// Control is a control message from the host; one field is set.
type Control struct {
	Config    *Config   `json:"config,omitempty"`
	Authorize *[]string `json:"authorize,omitempty"` // replaces Config.SSHKeys
	Secrets   *[]Secret `json:"secrets,omitempty"`   // the whole set; first, before Config
	Time      int64     `json:"time,omitempty"`      // unix nanoseconds
	Power     *Power    `json:"power,omitempty"`
	Start     bool      `json:"start,omitempty"` // lets the program of a Service start
	// Locate replaces the known locations of peers. They are unverified hints.
	Locate *[]Location `json:"locate,omitempty"`
	// Headroom is how many more bytes the guest should use at most, if it can drop page cache. It may be negative.
	// The host repeats it every few seconds while it matters.
	Headroom *int64 `json:"headroom,omitempty"`
	// Statements come from a gate; see MeshLearner.
	Statements [][]byte `json:"statements,omitempty"`
}

// toHost is a control message from the guest; one field is set.
type toHost struct {
	Hello  *Info   `json:"hello,omitempty"`
	Status *Status `json:"status,omitempty"`
}

// Power asks the guest to power off or reboot.
type Power struct {
	Reboot bool `json:"reboot,omitempty"`
	// GraceSeconds is the entrypoint's time between SIGTERM and SIGKILL; 0 means the
	// StopTimeout of its Config, or else 10.
	GraceSeconds int `json:"grace_s,omitempty"`
}

// preambleBytes is sent in both directions before yamux starts. It distinguishes an old or foreign agent
// from a broken stream.
func preambleBytes() []byte { return append([]byte("formation-guest"), Version) }

func readPreamble(r io.Reader) error {
	got := make([]byte, len(preambleBytes()))
	if _, err := io.ReadFull(r, got); err != nil {
		return fmt.Errorf("read agent preamble: %w", err)
	}
	if want := preambleBytes(); !bytes.Equal(got, want) {
		if bytes.HasPrefix(got, want[:len(want)-1]) {
			return fmt.Errorf("agent speaks protocol %d, but this side speaks %d", got[len(got)-1], Version)
		}
		return fmt.Errorf("no agent on the control channel (got %q)", got)
	}
	return nil
}

// MuxConfig disables keepalives: a paused or starved VM is not dead, and status messages show that
// the agent is alive. The write timeout is long, for an emulated guest that is busy booting.
func MuxConfig() *yamux.Config {
	c := yamux.DefaultConfig()
	c.EnableKeepAlive = false
	c.ConnectionWriteTimeout = 2 * time.Minute
	c.StreamOpenTimeout = 0
	c.StreamCloseTimeout = time.Minute
	c.AcceptBacklog = 64
	c.LogOutput = nil
	c.Logger = log.New(io.Discard, "", 0)
	return c
}

// hostMuxConfig gives a guest that does not read as much time as a guest that does not report.
func hostMuxConfig() *yamux.Config {
	c := MuxConfig()
	c.ConnectionWriteTimeout = 3 * StatusInterval
	return c
}
