package guestwire

import (
	"bufio"
	"encoding/json"
	"io"
	"runtime"
)

// A template is a VM that was saved at the last point of its boot that needs no writable disk. New
// VMs resume from there: the agent reads a Wake, and then mounts the disks that it finds.

// TemplateVariable on the kernel command line makes the agent wait at that point.
const TemplateVariable = "FORMATION_TEMPLATE"

// TemplateReadyLine is the line that the agent sends when it starts to wait.
const TemplateReadyLine = "formation-template"

// Wake is the message that resumes a VM from a template.
type Wake struct {
	Time int64 `json:"time"` // unix nanoseconds
	// Seed reseeds the kernel's random numbers, which all VMs of a template would otherwise share.
	Seed  []byte `json:"seed"`
	Disks int    `json:"disks"` // number of disks that the VM has
	Init  string `json:"init"`  // as InitVariable
}

// TemplateRequest is one line for a waiting agent. After a Preload or Clock request it waits again.
type TemplateRequest struct {
	Wake
	Preload *Preload `json:"preload,omitempty"`
	Clock   bool     `json:"clock,omitempty"` // the answer is a monotonic time in nanoseconds: 8 bytes, big endian
}

const (
	SeedSize = 32
	maxWake  = 32 << 10
)

// Line encodes w as the line that the agent reads.
func (w Wake) Line() ([]byte, error) {
	line, err := json.Marshal(w)
	return append(line, '\n'), err
}

// WarmEncoding makes encoding/json build its tables for all messages, so that a template contains them.
func WarmEncoding() error {
	_, err := json.Marshal([]any{TemplateRequest{}, openStream{}, Control{}, toHost{}})
	return err
}

// AwaitTemplateRequest tells the host that the VM can be saved, and returns the host's next request.
func AwaitTemplateRequest(port io.ReadWriter) (req TemplateRequest, err error) {
	runtime.GC() // once here, instead of in every resumed VM
	if _, err := io.WriteString(port, TemplateReadyLine+"\n"); err != nil {
		return req, err
	}
	line, err := bufio.NewReader(io.LimitReader(port, maxWake)).ReadBytes('\n') // the VM is saved here
	if err == nil {
		err = json.Unmarshal(line, &req)
	}
	return req, err
}
