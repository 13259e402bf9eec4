package guestwire

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"runtime"
	"time"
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

// Template is the host's end of the control channel of a VM that becomes a template. The VM can be
// saved whenever no method is running.
type Template struct{ port io.ReadWriter }

// AwaitTemplate returns when the VM on port has booted and waits.
func AwaitTemplate(port io.ReadWriter) (Template, error) {
	t := Template{port}
	return t, t.awaitWaiting()
}

func (t Template) awaitWaiting() error {
	line := make([]byte, len(TemplateReadyLine)+1)
	if _, err := io.ReadFull(t.port, line); err != nil {
		return fmt.Errorf("wait for the agent: %w", err)
	}
	if string(line) != TemplateReadyLine+"\n" {
		return fmt.Errorf("unexpected answer from the agent: %q", line)
	}
	return nil
}

// Preload turns the VM into the template of a pack.
func (t Template) Preload(load Preload) error {
	if err := json.NewEncoder(t.port).Encode(TemplateRequest{Preload: &load}); err != nil {
		return fmt.Errorf("ask the agent to read the pack: %w", err)
	}
	return t.awaitWaiting()
}

// CheckClock fails if the VM's clock runs too fast or too slow. A kernel measures its clock rate
// once, so every VM from the template would inherit a wrong rate. Slow answers make the check less
// exact, but never fail it.
func (t Template) CheckClock() error {
	const count, apart, tolerance = 6, 200 * time.Millisecond, 0.01
	var readings []clockReading
	tick := time.NewTicker(apart)
	defer tick.Stop()
	for range count {
		now, err := t.readClock()
		if err != nil {
			return fmt.Errorf("ask the agent for its clock: %w", err)
		}
		for _, then := range readings {
			passed := (now.uptime - then.uptime).Seconds()
			least, most := now.asked.Sub(then.answered).Seconds(), now.answered.Sub(then.asked).Seconds()
			if passed < least*(1-tolerance) || passed > most*(1+tolerance) {
				return fmt.Errorf("its clock counted %.3f s in %.3f to %.3f s", passed, least, most)
			}
		}
		readings = append(readings, now)
		<-tick.C
	}
	return nil
}

// clockReading is the guest's uptime at some moment between asked and answered.
type clockReading struct {
	asked, answered time.Time
	uptime          time.Duration
}

func (t Template) readClock() (r clockReading, err error) {
	r.asked = time.Now()
	if err := json.NewEncoder(t.port).Encode(TemplateRequest{Clock: true}); err != nil {
		return r, err
	}
	if err := binary.Read(t.port, binary.BigEndian, &r.uptime); err != nil {
		return r, err
	}
	r.answered = time.Now()
	return r, t.awaitWaiting()
}
