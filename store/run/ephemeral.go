package run

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"unicode"
)

// WholeDisk in Settings.Ephemeral gives up all that an app writes outside its volumes.
const WholeDisk = "/"

// MaxEphemeral limits Settings.Ephemeral.
const MaxEphemeral = 32

// IsEphemeral reports whether the owner gives up the whole disk.
func (s Settings) IsEphemeral() bool { return slices.Contains(s.Ephemeral, WholeDisk) }

// WithEphemeral returns a list for Settings.Ephemeral that also has a path.
func WithEphemeral(list []string, name string) []string {
	return slices.Compact(slices.Sorted(slices.Values(append(slices.Clip(list), path.Clean(name)))))
}

// MountedPaths returns the paths at which a mount hides the files of the disk and of the pack.
func (s Settings) MountedPaths() (paths []string) {
	for _, v := range s.Volumes {
		paths = append(paths, v.Path)
	}
	for _, m := range s.Mounts {
		paths = append(paths, m.Path)
	}
	for _, v := range s.Data.Views {
		paths = append(paths, v.Path)
	}
	return paths
}

func checkEphemeral(paths []string) error {
	if len(paths) > MaxEphemeral {
		return fmt.Errorf("EPHEMERAL has %d paths; the limit is %d", len(paths), MaxEphemeral)
	}
	for _, p := range paths {
		if !path.IsAbs(p) || path.Clean(p) != p || len(p) > 255 {
			return fmt.Errorf("EPHEMERAL %.80q is not an absolute path of at most 255 bytes", p)
		}
		if strings.ContainsAny(p, "*?[") || strings.ContainsFunc(p, unicode.IsControl) {
			return fmt.Errorf("EPHEMERAL %.80q must name one file or folder, without * ? or [", p)
		}
	}
	return nil
}
