// Package run defines the settings that have the same form in a Formfile, in the pack that is built
// from it, and in the guest that boots from the pack.
package run

import (
	"cmp"
	"fmt"
	"reflect"
	"regexp"
	"strings"
	"unicode"

	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/idle"
)

// Settings describe how an instance runs. formfile.File, store.RunConfig and guest.Config embed
// them, and each stage copies them unchanged. A new Formfile instruction for the guest therefore
// needs one field here, with its limits in Check. The guest reads the field from its Config, as
// fogvm/guest/entrypoint_linux.go does with StopSignal.
//
// Every key must have omitempty, so that a pack that does not use the setting keeps its CID.
type Settings struct {
	// User runs the entrypoint and the command of a health check: "name",
	// "name:group" or their numbers, as in a Dockerfile. Empty: root.
	User string `json:"user,omitempty" cbor:"user,omitempty"`
	// Volumes are the folders on the volume disk, in Formfile order.
	Volumes []Volume `json:"volumes,omitempty" cbor:"volumes,omitempty"`
	// Ephemeral are the sorted paths whose written files the owner gives up at each new pack; see WholeDisk.
	Ephemeral []string `json:"ephemeral,omitempty" cbor:"ephemeral,omitempty"`
	// StopSignal asks the entrypoint to exit, in the form of SignalName. Empty: SIGTERM.
	StopSignal string `json:"stop_signal,omitempty" cbor:"stop_signal,omitempty"`
	// StopTimeout is the time from the stop signal to SIGKILL, in seconds. 0: the node's default.
	StopTimeout int `json:"stop_timeout_s,omitempty" cbor:"stop_timeout_s,omitempty"`
	// StartPeriod is the time after a start, in seconds, in which failed health checks do not count.
	StartPeriod int `json:"start_period_s,omitempty" cbor:"start_period_s,omitempty"`
	// Image is the display name of the container image or Dockerfile that the pack was made from.
	// If it is set, the pack's layers are the entire root file system. The base then supplies only
	// the kernel, and tools that the image lacks.
	Image string `json:"image,omitempty" cbor:"image,omitempty"`
	// Project is the compose project of the instance. In its guest, the short name "db" resolves to
	// the owner's instance ServiceInstance(Project, "db").
	Project string `json:"project,omitempty" cbor:"project,omitempty"`
	// Aliases are further host names for instances of the owner.
	Aliases []Alias `json:"aliases,omitempty" cbor:"aliases,omitempty"`
	// OwnHostname replaces the instance's name as the guest's host name. A commit or a compose file sets it.
	OwnHostname string `json:"own_hostname,omitempty" cbor:"own_hostname,omitempty"`
	// DomainName follows the host name of an image's guest in its full name.
	DomainName string `json:"domain_name,omitempty" cbor:"domain_name,omitempty"`
	// RunOnce is the ID of an order to run a compose service. Once the entrypoint has ended, no later boot starts it for this ID.
	RunOnce string `json:"run_once,omitempty" cbor:"run_once,omitempty"`
	// Ulimits and Umask (octal) apply to an image's entrypoint, checks, jobs and sessions.
	Ulimits []Ulimit `json:"ulimits,omitempty" cbor:"ulimits,omitempty"`
	Umask   string   `json:"umask,omitempty" cbor:"umask,omitempty"`
	// Groups are further groups of those programs, by name or number.
	Groups []string `json:"groups,omitempty" cbor:"groups,omitempty"`
	// Input is the entrypoint's standard input: InputOpen or InputTerminal. Empty: /dev/null.
	Input string `json:"input,omitempty" cbor:"input,omitempty"`
	// StopHooks run in turn before the stop signal, within StopTimeout.
	StopHooks []Hook `json:"stop_hooks,omitempty" cbor:"stop_hooks,omitempty"`
	// PrivateFiles is the ID of the files that a commit kept out of the pack; see PrivateSecret.
	PrivateFiles string `json:"private_files,omitempty" cbor:"private_files,omitempty"`
	// Hosts are added to /etc/hosts.
	Hosts []Host `json:"hosts,omitempty" cbor:"hosts,omitempty"`
	// Sysctls are set before any program starts.
	Sysctls []Sysctl `json:"sysctls,omitempty" cbor:"sysctls,omitempty"`
	// Mounts are the copied files, secret files and tmpfs folders of a compose service.
	Mounts []Mount `json:"mounts,omitempty" cbor:"mounts,omitempty"`
	// Data are the writable mounts of a compose service.
	Data Data `json:"data,omitzero" cbor:"data,omitempty"`
	// Replicate is the pack's choice of copies. Nodes follow the instance's spec, which form ship
	// derives from it.
	Replicate Replication `json:"replicate,omitzero" cbor:"replicate,omitempty"`
	// Fence has EGRESS, ISOLATED and LIFETIME. Nodes follow the instance's spec, which form ship derives from it.
	Fence fence.Written `json:"fence,omitzero" cbor:"fence,omitempty"`
	// Sleep is SLEEP, which reaches the nodes in the same way.
	Sleep idle.Seconds `json:"sleep_s,omitempty" cbor:"sleep_s,omitempty"`
	// Jobs are the SCHEDULE lines. Nodes follow the instance's spec, which form ship derives from them.
	Jobs []Job `json:"jobs,omitempty" cbor:"jobs,omitempty"`
	// Confidential hides the guest from its host: ConfidentialOn or ConfidentialLocked. Empty: it does not.
	Confidential string `json:"confidential,omitempty" cbor:"confidential,omitempty"`
}

// Values of Settings.Confidential.
const (
	ConfidentialOn     = "on"
	ConfidentialLocked = "locked" // the owner cannot enter the guest either
)

// MinConfidentialMemory is the least memory, in bytes, in which a confidential guest runs.
const MinConfidentialMemory = 256 << 20

// Limits of Settings.
const (
	MaxStartPeriod = 24 * 60 * 60 // seconds
	MaxImageName   = 512          // bytes
)

var userSpec = regexp.MustCompile(`^([A-Za-z_][A-Za-z0-9_.-]{0,31}|[0-9]{1,9})(:([A-Za-z_][A-Za-z0-9_.-]{0,31}|[0-9]{1,9}))?$`)

// Check returns an error if a setting is outside its limits. The Formfile parser calls it after
// each instruction, and the store calls it for each pack that it reads.
func (s Settings) Check() error {
	if s.User != "" && !userSpec.MatchString(s.User) {
		return fmt.Errorf("USER %.80q is not a user or user:group, by name or number", s.User)
	}
	if s.StopSignal != "" {
		if _, err := Signal(s.StopSignal); err != nil {
			return fmt.Errorf("STOPSIGNAL: %w", err)
		}
	}
	if s.StopTimeout < 0 || s.StopTimeout > MaxStopTimeout {
		return fmt.Errorf("a stop timeout of %d seconds is out of range; the maximum is one hour", s.StopTimeout)
	}
	if s.OwnHostname != "" && !IsHostname(s.OwnHostname) {
		return fmt.Errorf("%.80q is not a host name", s.OwnHostname)
	}
	if s.PrivateFiles != "" && !privateID.MatchString(s.PrivateFiles) {
		return fmt.Errorf("%.80q is not the ID of private files", s.PrivateFiles)
	}
	if err := cmp.Or(checkEphemeral(s.Ephemeral), checkHosts(s.Hosts), checkSysctls(s.Sysctls), checkJobs(s), s.checkProcess(), s.Fence.Check()); err != nil {
		return err
	}
	if !s.Sleep.IsValid() {
		return fmt.Errorf("a sleep after %d seconds is out of range", s.Sleep)
	}
	if s.StartPeriod < 0 || s.StartPeriod > MaxStartPeriod {
		return fmt.Errorf("a start period of %d seconds is out of range; the maximum is 24 hours", s.StartPeriod)
	}
	if len(s.Image) > MaxImageName || strings.ContainsFunc(s.Image, unicode.IsControl) {
		return fmt.Errorf("%.80q is not a valid image name", s.Image)
	}
	if c := s.Confidential; c != "" && c != ConfidentialOn && c != ConfidentialLocked {
		return fmt.Errorf("CONFIDENTIAL %.80q is neither %s nor %s", c, ConfidentialOn, ConfidentialLocked)
	}
	if s.Confidential == ConfidentialLocked && s.PrivateFiles != "" {
		return fmt.Errorf("a %s release cannot have the private files of a commit, because they could replace any file of its pack; build it from a Formfile",
			ConfidentialLocked)
	}
	if err := s.Replicate.check(); err != nil {
		return fmt.Errorf("REPLICATE: %w", err)
	}
	if err := checkProject(s.Project, s.Aliases); err != nil {
		return err
	}
	if err := checkMounts(s.Mounts); err != nil {
		return err
	}
	if err := s.Data.check(s.Volumes); err != nil {
		return err
	}
	return checkVolumes(s.Volumes)
}

// Pairs returns the key and display value of every setting. An unset setting has the value "".
func (s Settings) Pairs() [][2]string {
	v := reflect.ValueOf(s)
	out := make([][2]string, v.NumField())
	for i := range out {
		out[i][0], _, _ = strings.Cut(v.Type().Field(i).Tag.Get("json"), ",")
		if f := v.Field(i); !f.IsZero() {
			out[i][1] = fmt.Sprint(reflect.Indirect(f).Interface())
		}
	}
	return out
}
