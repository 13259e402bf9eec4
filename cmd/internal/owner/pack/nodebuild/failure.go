package nodebuild

import (
	"errors"
	"strings"
	"syscall"
	"unicode"

	"github.com/formthefog/formation/fogvm/build"
)

// ErrFull means that the builder's disk has no room for a build.
var ErrFull = errors.New("the builder's disk is full")

// A failure carries the error of a build, with the causes that callers tell apart.
type failure struct {
	Text    string
	Step    *build.StepError    `json:",omitempty"`
	Context *build.ContextError `json:",omitempty"`
	Lock    *build.LockError    `json:",omitempty"`
	Causes  []string            `json:",omitempty"` // keys of causes
}

var causes = map[string]error{"download": build.ErrDownload, "offline": build.ErrOffline, "full": ErrFull}

func failureOf(err error) *failure {
	f := &failure{Text: err.Error()}
	f.Step, _ = errors.AsType[*build.StepError](err)
	f.Context, _ = errors.AsType[*build.ContextError](err)
	f.Lock, _ = errors.AsType[*build.LockError](err)
	for name, cause := range causes {
		if errors.Is(err, cause) {
			f.Causes = append(f.Causes, name)
		}
	}
	// The sandbox passes on only the text of its errors, and a step only its output.
	full := syscall.ENOSPC.Error()
	if strings.Contains(strings.ToLower(f.Text), full) || f.Step != nil && strings.Contains(strings.ToLower(f.Step.Tail), full) {
		f.Causes = append(f.Causes, "full")
	}
	return f
}

func (f *failure) Error() string { return dropControls(f.Text) }

func (f *failure) Unwrap() (all []error) {
	if f.Step != nil {
		all = append(all, f.Step)
	}
	if f.Context != nil {
		all = append(all, f.Context)
	}
	if f.Lock != nil {
		all = append(all, f.Lock)
	}
	for _, name := range f.Causes {
		if cause := causes[name]; cause != nil {
			all = append(all, cause)
		}
	}
	return all
}

// dropControls removes the control characters of a builder's text, except line feeds and tabs.
func dropControls(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) && r != '\n' && r != '\t' {
			return -1
		}
		return r
	}, text)
}
