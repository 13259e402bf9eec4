package run

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Job is a command that runs on a schedule. A ship copies it into the instance's spec, which nodes follow.
type Job struct {
	Name    string   `json:"name" cbor:"name"`
	Cron    string   `json:"cron" cbor:"cron"`
	Zone    string   `json:"zone,omitempty" cbor:"zone,omitempty"` // "" means UTC
	Command []string `json:"command" cbor:"command"`
	Timeout int      `json:"timeout_s,omitempty" cbor:"timeout_s,omitempty"` // in seconds; 0 means DefaultJobTimeout
}

// Limits of jobs.
const (
	MaxJobs           = 16
	MaxJobName        = 40
	MaxJobCommand     = 1024 // bytes, with one between two words
	MaxCron           = 200  // bytes
	DefaultJobTimeout = 24 * 60 * 60
	MaxJobTimeout     = 7 * DefaultJobTimeout
)

func (j Job) String() string {
	return fmt.Sprintf("%s at %q", j.Name, strings.TrimSpace(j.Cron+" "+j.Zone))
}

// Check returns an error if a job is outside its limits. It does not parse Cron or look up Zone.
func (j Job) Check() error {
	text := strings.Join(j.Command, " ")
	switch {
	case j.Name == "" || j.Name != toJobName(j.Name):
		return fmt.Errorf("%.80q is not a valid name for a job; use up to %d lower-case letters, digits and single hyphens", j.Name, MaxJobName)
	case j.Cron == "" || len(j.Cron) > MaxCron || len(j.Zone) > 63 || strings.ContainsFunc(j.Cron+j.Zone, unicode.IsControl):
		return fmt.Errorf("the schedule of job %s is empty, too long, or has a control character", j.Name)
	case len(j.Command) == 0 || j.Command[0] == "" || strings.ContainsRune(text, 0) || !utf8.ValidString(text):
		return fmt.Errorf("the command of job %s names no program, or is not text", j.Name)
	case len(text) > MaxJobCommand:
		return fmt.Errorf("the command of job %s has %d bytes, and the limit is %d; put it into a script", j.Name, len(text), MaxJobCommand)
	case j.Timeout < 0 || j.Timeout > MaxJobTimeout:
		return fmt.Errorf("the time limit of job %s must be between 1s and 168h", j.Name)
	}
	return nil
}

func checkJobs(s Settings) error {
	if len(s.Jobs) > MaxJobs {
		return fmt.Errorf("%d scheduled jobs exceed the limit of %d", len(s.Jobs), MaxJobs)
	}
	for i, j := range s.Jobs {
		if err := j.Check(); err != nil {
			return err
		}
		if slices.ContainsFunc(s.Jobs[:i], func(o Job) bool { return o.Name == j.Name }) {
			return fmt.Errorf("two jobs are called %s", j.Name)
		}
	}
	return nil
}

// ErrConfidentialJobs refuses jobs for a confidential instance.
var ErrConfidentialJobs = errors.New("a confidential instance cannot have scheduled jobs, because its guests start no command for their hosts")

// NameJob derives a name from the first words of a command, which does not depend on the schedule.
// isTaken tells which names to avoid.
func NameJob(command []string, isTaken func(name string) bool) string {
	if len(command) == 3 && command[1] == "-c" {
		command = strings.Fields(command[2])
	}
	var words []string
	for _, w := range command[:min(len(command), 3)] {
		if strings.HasPrefix(w, "-") || strings.ContainsAny(w, "|&;<>$") {
			break
		}
		w = path.Base(w)
		words = append(words, strings.TrimSuffix(w, path.Ext(w)))
	}
	base := toJobName(strings.Join(words, "-"))
	if base = toJobName(base[:min(len(base), MaxJobName-3)]); base == "" {
		base = "job"
	}
	name := base
	for n := 2; isTaken(name); n++ {
		name = fmt.Sprintf("%s-%d", base, n)
	}
	return name
}

func toJobName(s string) string {
	s = strings.Join(strings.FieldsFunc(strings.ToLower(s), func(r rune) bool { return (r < 'a' || r > 'z') && (r < '0' || r > '9') }), "-")
	return strings.TrimSuffix(s[:min(len(s), MaxJobName)], "-")
}
