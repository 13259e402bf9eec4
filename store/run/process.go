package run

import (
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Unlimited is the value of a Ulimit that limits nothing.
const Unlimited = -1

// Ulimit is a resource limit of setrlimit(2).
type Ulimit struct {
	Name string `json:"name" cbor:"name"` // such as nofile
	Soft int64  `json:"soft" cbor:"soft"`
	Hard int64  `json:"hard" cbor:"hard"`
}

func (u Ulimit) String() string { return fmt.Sprintf("%s=%d:%d", u.Name, u.Soft, u.Hard) }

// ulimitNames are in the order of Linux's numbers for them.
var ulimitNames = strings.Fields("cpu fsize data stack core rss nproc nofile memlock as locks sigpending msgqueue nice rtprio rttime")

// Resource returns Linux's number for the limit, or -1.
func (u Ulimit) Resource() int { return slices.Index(ulimitNames, u.Name) }

// Hook is a command that runs beside the entrypoint. It inherits each setting that it leaves empty.
type Hook struct {
	Command []string `json:"command" cbor:"command"`
	Env     []string `json:"env,omitempty" cbor:"env,omitempty"` // "K=V", added to the entrypoint's
	User    string   `json:"user,omitempty" cbor:"user,omitempty"`
	Workdir string   `json:"workdir,omitempty" cbor:"workdir,omitempty"`
}

// Values of Settings.Input.
const (
	InputOpen     = "open"     // a pipe that never ends
	InputTerminal = "terminal" // a terminal, which also gets the output
)

// Limits of Settings.
const (
	MaxGroups    = 64
	MaxStopHooks = 16
)

var runID = regexp.MustCompile(`^[A-Za-z0-9]{1,32}$`)

// checkProcess checks the settings that say how a compose service's programs start and stop.
func (s Settings) checkProcess() error {
	if s.RunOnce != "" && !runID.MatchString(s.RunOnce) {
		return fmt.Errorf("%.80q is not the ID of a run", s.RunOnce)
	}
	if s.DomainName != "" && !IsHostname(s.DomainName) {
		return fmt.Errorf("%.80q is not a domain name of at most 64 characters, such as example.org", s.DomainName)
	}
	if _, err := strconv.ParseUint(s.Umask, 8, 9); s.Umask != "" && err != nil {
		return fmt.Errorf("%.80q is not a umask; use an octal number up to 0777", s.Umask)
	}
	if s.Input != "" && s.Input != InputOpen && s.Input != InputTerminal {
		return fmt.Errorf("the input %.80q is neither %s nor %s", s.Input, InputOpen, InputTerminal)
	}
	if len(s.Groups) > MaxGroups || len(s.StopHooks) > MaxStopHooks || len(s.Ulimits) > len(ulimitNames) {
		return fmt.Errorf("at most %d groups, %d hooks and %d limits are allowed", MaxGroups, MaxStopHooks, len(ulimitNames))
	}
	for _, group := range s.Groups {
		if !userSpec.MatchString(group) || strings.Contains(group, ":") {
			return fmt.Errorf("%.80q is not the name or number of a group", group)
		}
	}
	for _, u := range s.Ulimits {
		if u.Resource() < 0 {
			return fmt.Errorf("%.80q is not a limit; use one of %s", u.Name, strings.Join(slices.Sorted(slices.Values(ulimitNames)), ", "))
		}
		if min(u.Soft, u.Hard) < Unlimited || uint64(u.Soft) > uint64(u.Hard) {
			return fmt.Errorf("%s needs a soft limit from 0 to its hard limit; -1 means unlimited", u.Name)
		}
	}
	for _, h := range s.StopHooks {
		if len(h.Command) == 0 || h.User != "" && !userSpec.MatchString(h.User) || h.Workdir != "" && !path.IsAbs(h.Workdir) {
			return errors.New("a hook needs a command; its user must be a name or number, and its folder must begin with /")
		}
	}
	return nil
}
