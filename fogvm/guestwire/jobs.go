package guestwire

// JobCommand, followed by a JobCall in JSON, asks the agent about the runs of scheduled jobs. The agent
// prints a JobAnswer.
const JobCommand = "formation-job"

// MaxJobOutput is how many bytes of a run's output are kept, from its end.
const MaxJobOutput = 64 << 10

// Verbs of a JobCall. A run that the agent does not know when it is asked can never start afterwards.
const (
	JobHello = "hello" // names this boot JobCall.Boot, unless it has a name
	JobStart = "start"
	JobPeek  = "peek"
	JobWait  = "wait" // answers when the run has ended
)

// JobCall is the argument of JobCommand.
type JobCall struct {
	Verb    string   `json:"verb"`
	Boot    string   `json:"boot"`
	Run     string   `json:"run,omitempty"`
	Job     string   `json:"job,omitempty"`
	Argv    []string `json:"argv,omitempty"`
	Seconds uint64   `json:"seconds,omitempty"` // the time limit
}

// States in a JobAnswer.
const (
	JobOtherBoot   = "other-boot"
	JobRefused     = "refused" // the run has not started, and never will
	JobRunning     = "running"
	JobExited      = "exited"
	JobNotStarted  = "not-started" // Reason says why
	JobTimedOut    = "timed-out"
	JobInterrupted = "interrupted" // the VM stops
)

// JobAnswer describes a run. The host must not trust it.
type JobAnswer struct {
	Boot    string `json:"boot"`
	State   string `json:"state,omitempty"`
	Exit    int    `json:"exit,omitempty"`
	Reason  string `json:"reason,omitempty"`
	Millis  int64  `json:"ms,omitempty"`
	Output  []byte `json:"output,omitempty"`
	Dropped int64  `json:"dropped,omitempty"`
}
