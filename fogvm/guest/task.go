package guest

import (
	"errors"
	"fmt"
)

// TaskVariable marks, in a spec's environment, an instance that exists for one command of
// form run. Its value is a Task as text.
const TaskVariable = "FORMATION_TASK"

// TaskAbandoned is the reason in the status of a task's guest that form no longer uses.
const TaskAbandoned = "the task is over; the next form run removes it"

// Task describes a guest that starts nothing by itself. It runs one command in the place of
// its entrypoint, when an ExecRequest names its ID. The command is in no spec, so a guest that
// replaces this one cannot run it again.
type Task struct {
	ID      string `json:"id"`      // of this run
	Source  string `json:"source"`  // ID of the instance that it is a task of
	Created int64  `json:"created"` // Unix seconds, by the owner's clock
	Secrets int    `json:"secrets"` // how many the command must wait for
	// Folders stand in for the pack's volumes. The node fills them in.
	Folders []string `json:"folders,omitempty"`
}

const taskFormat = "run=%s of=%s created=%d secrets=%d"

// String is the value of TaskVariable.
func (t Task) String() string { return fmt.Sprintf(taskFormat, t.ID, t.Source, t.Created, t.Secrets) }

// ParseTask reads the environment of a spec; false: the instance is no task.
func ParseTask(env map[string]string) (t Task, ok bool) {
	text, ok := env[TaskVariable]
	if !ok {
		return t, false
	}
	_, err := fmt.Sscanf(text, taskFormat, &t.ID, &t.Source, &t.Created, &t.Secrets)
	return t, err == nil
}

// ErrNoTask answers a request for a task that has run already, or is another guest's.
var ErrNoTask = errors.New("this machine does not wait for the task; the command was not started")
