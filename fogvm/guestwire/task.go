package guestwire

import (
	"errors"
	"fmt"
)

// TaskVariable in a spec's environment marks an instance that exists for one command of form run.
// Its value is a Task as text.
const TaskVariable = "FORMATION_TASK"

// ReasonTaskAbandoned is the reason of a task's guest that form no longer uses. codes.FromText
// matches on it.
const ReasonTaskAbandoned = "the task is over; the next form run removes it"

// Task describes a guest that starts no program at boot. It runs one command instead of its
// entrypoint, when an ExecRequest names its ID. The command is in no spec, so a replacement guest
// cannot run it again.
type Task struct {
	ID      string `json:"id"`      // of this run
	Source  string `json:"source"`  // ID of the instance that the task belongs to
	Created int64  `json:"created"` // Unix seconds, by the owner's clock
	Secrets int    `json:"secrets"` // number of secrets that the command must wait for
	// Folders stand in for the pack's volumes. The node fills them in.
	Folders []string `json:"folders,omitempty"`
}

const taskFormat = "run=%s of=%s created=%d secrets=%d"

// String returns the value for TaskVariable.
func (t Task) String() string { return fmt.Sprintf(taskFormat, t.ID, t.Source, t.Created, t.Secrets) }

// ParseTask reads the task from a spec's environment. ok is false if the instance is not a task.
func ParseTask(env map[string]string) (t Task, ok bool) {
	text, ok := env[TaskVariable]
	if !ok {
		return t, false
	}
	_, err := fmt.Sscanf(text, taskFormat, &t.ID, &t.Source, &t.Created, &t.Secrets)
	return t, err == nil
}

// ErrNoTask is the answer to a request for a task that has already run or belongs to another guest.
var ErrNoTask = errors.New("this VM is not waiting for the task; the command was not started")
