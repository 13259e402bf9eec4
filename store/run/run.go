// Package run has the settings of a run that are the same wherever they are: in a
// Formfile, in the pack that it becomes and in the guest that boots from the pack.
package run

import (
	"fmt"
	"reflect"
	"regexp"
	"strings"
	"unicode"
)

// Settings say how an instance runs. formfile.File, store.RunConfig and guest.Config
// embed them, and every hand-over copies them whole. So an instruction that the guest
// carries out needs one field here, with its bounds in Check, and a parser in formfile.
//
// Every key has omitempty: a pack that does not use a setting keeps its CID.
type Settings struct {
	// User runs the entrypoint and the command of a health check: "name",
	// "name:group" or their numbers, as in a Dockerfile. Empty: root.
	User string `json:"user,omitempty" cbor:"user,omitempty"`
	// Volumes are folders that are on a disk of their own, in the order of the Formfile.
	Volumes []Volume `json:"volumes,omitempty" cbor:"volumes,omitempty"`
	// StopSignal asks the entrypoint to end, as SignalName has it. Empty: SIGTERM.
	StopSignal string `json:"stop_signal,omitempty" cbor:"stop_signal,omitempty"`
	// StartPeriod is for how many seconds after a start failed health checks do not count.
	StartPeriod int `json:"start_period_s,omitempty" cbor:"start_period_s,omitempty"`
	// Image names, for people, the container image or Dockerfile that the pack was made of.
	// If it is set, the pack's layers alone are the root file system: the base only lends its
	// kernel, and tools that the image lacks.
	Image string `json:"image,omitempty" cbor:"image,omitempty"`
	// Project is the compose project of the instance. In its guest, the short name "db"
	// leads to the owner's instance ServiceInstance(Project, "db").
	Project string `json:"project,omitempty" cbor:"project,omitempty"`
	// Aliases are further names that lead to instances of the owner.
	Aliases []Alias `json:"aliases,omitempty" cbor:"aliases,omitempty"`
	// Mounts are the copied files, secret files and tmpfs folders of a compose service.
	Mounts []Mount `json:"mounts,omitempty" cbor:"mounts,omitempty"`
}

// Bounds of Settings.
const (
	MaxStartPeriod = 24 * 60 * 60 // seconds
	MaxImageName   = 512          // bytes
)

var userSpec = regexp.MustCompile(`^([A-Za-z_][A-Za-z0-9_.-]{0,31}|[0-9]{1,9})(:([A-Za-z_][A-Za-z0-9_.-]{0,31}|[0-9]{1,9}))?$`)

// Check refuses settings out of their bounds. The parser of Formfiles calls it, and
// the store for each pack that it reads.
func (s Settings) Check() error {
	if s.User != "" && !userSpec.MatchString(s.User) {
		return fmt.Errorf("USER %.80q is no user or user:group, by name or number", s.User)
	}
	if s.StopSignal != "" {
		if _, err := Signal(s.StopSignal); err != nil {
			return fmt.Errorf("STOPSIGNAL: %w", err)
		}
	}
	if s.StartPeriod < 0 || s.StartPeriod > MaxStartPeriod {
		return fmt.Errorf("a start period of %d seconds: at most 24 hours are possible", s.StartPeriod)
	}
	if len(s.Image) > MaxImageName || strings.ContainsFunc(s.Image, unicode.IsControl) {
		return fmt.Errorf("%.80q cannot name an image", s.Image)
	}
	if err := checkProject(s.Project, s.Aliases); err != nil {
		return err
	}
	if err := checkMounts(s.Mounts); err != nil {
		return err
	}
	return checkVolumes(s.Volumes)
}

// Pairs are all settings with their values for people to read; "" is one that is not
// set.
func (s Settings) Pairs() [][2]string {
	v := reflect.ValueOf(s)
	out := make([][2]string, v.NumField())
	for i := range out {
		out[i][0], _, _ = strings.Cut(v.Type().Field(i).Tag.Get("json"), ",")
		if f := v.Field(i); !f.IsZero() {
			out[i][1] = fmt.Sprint(f.Interface())
		}
	}
	return out
}
