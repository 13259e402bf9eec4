package guest

import "encoding/json"

// A template is a machine that has booted as far as needs no writable disk, and was saved
// there. New machines go on from it: its agent reads one line, a Wake, and mounts what it
// finds then.

// TemplateVariable on the kernel's command line has the agent wait there.
const TemplateVariable = "FORMATION_TEMPLATE"

// TemplateWord is what the agent says once it waits, as a line.
const TemplateWord = "formation-template"

// Wake is what the new machine is told.
type Wake struct {
	Time int64 `json:"time"` // unix nanoseconds
	// Seed is for the kernel's random numbers, which are else the same in all machines of
	// a template.
	Seed  []byte `json:"seed"`
	Disks int    `json:"disks"` // that it has by now
	Init  string `json:"init"`  // as InitVariable
}

// toTemplate is a line that a waiting agent reads. After all but a Wake it waits again.
type toTemplate struct {
	Wake
	Preload *Preload `json:"preload,omitempty"`
	Clock   bool     `json:"clock,omitempty"` // is answered by 8 bytes, big-endian: nanoseconds since some moment
}

const (
	seedSize = 32
	maxWake  = 32 << 10
)

// Line is how a Wake is told.
func (w Wake) Line() ([]byte, error) {
	line, err := json.Marshal(w)
	return append(line, '\n'), err
}
