package run

import (
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
)

// MaxMounts bounds Settings.Mounts.
const MaxMounts = 128

// Kinds of a Mount.
const (
	MountCopy   = "copy"   // Source is a file or folder of the pack
	MountSecret = "secret" // Source names a secret of the instance
	MountTmpfs  = "tmpfs"  // an empty folder in memory; for /run, which is one already, only its options
)

// Mount hides the files that the pack or a volume has at Path. Volumes below Path stay visible, and
// are initialised with the hidden files.
type Mount struct {
	Kind     string `json:"kind" cbor:"kind"`
	Path     string `json:"path" cbor:"path"` // absolute and clean
	Source   string `json:"source,omitempty" cbor:"source,omitempty"`
	ReadOnly bool   `json:"read_only,omitempty" cbor:"read_only,omitempty"` // a writable copy belongs to the entrypoint's user

	// Owner and permissions of a secret or a tmpfs. A secret of root goes to the entrypoint's user.
	UID   int    `json:"uid,omitempty" cbor:"uid,omitempty"`
	GID   int    `json:"gid,omitempty" cbor:"gid,omitempty"`
	Mode  uint32 `json:"mode,omitempty" cbor:"mode,omitempty"`
	Bytes uint64 `json:"bytes,omitempty" cbor:"bytes,omitempty"` // of a tmpfs; 0: half of the memory
	Parts int    `json:"parts,omitempty" cbor:"parts,omitempty"` // of a secret; see SecretParts

	// Flags are the options of a tmpfs that differ from exec, nosuid and nodev, separated by spaces; see IsMountFlag.
	Flags string `json:"flags,omitempty" cbor:"flags,omitempty"`
}

// IsMountFlag reports whether Mount.Flags may contain an option.
func IsMountFlag(option string) bool {
	return option == "noexec" || option == "suid" || option == "dev"
}

func (m Mount) String() string { return m.Path + " (" + m.Kind + ")" }

func isBelowRoot(p string) bool {
	return path.IsAbs(p) && p != "/" && path.Clean(p) == p && !strings.ContainsRune(p, 0)
}

func checkMounts(mounts []Mount) error {
	if len(mounts) > MaxMounts {
		return fmt.Errorf("%d mounts: at most %d are allowed", len(mounts), MaxMounts)
	}
	for _, m := range mounts {
		switch {
		case !isBelowRoot(m.Path):
			return fmt.Errorf("cannot mount at %.80q: use an absolute path below /", m.Path)
		case m.UID < 0 || m.GID < 0 || m.Mode > 0o7777:
			return fmt.Errorf("the mount at %.80q has an invalid owner or mode", m.Path)
		case slices.ContainsFunc(strings.Fields(m.Flags), func(flag string) bool { return !IsMountFlag(flag) }):
			return fmt.Errorf("the mount at %.80q has an unknown flag", m.Path)
		case m.Kind == MountCopy && isBelowRoot(m.Source):
		case m.Kind == MountSecret && isSecretSource(m.Source, m.Parts):
		case m.Kind == MountTmpfs:
		default:
			return fmt.Errorf("cannot mount %.80q of kind %.20q", m.Source, m.Kind)
		}
	}
	return nil
}

const argumentPrefix = "FORM_ARGUMENT_"

// HideArgument returns a placeholder for argument n, to be stored in the pack, which may be
// published. It also returns the name of the secret variable that carries the real argument.
func HideArgument(n int) (word, variable string) {
	variable = argumentPrefix + strconv.Itoa(n)
	return "${" + variable + "}", variable
}

// IsHiddenArgument reports whether a word is a placeholder of HideArgument.
func IsHiddenArgument(word string) bool { return strings.HasPrefix(word, "${"+argumentPrefix) }

// RevealArguments replaces the placeholders of HideArgument with their values in env ("K=V").
func RevealArguments(argv, env []string) ([]string, error) {
	values := map[string]string{}
	for _, entry := range env {
		name, value, _ := strings.Cut(entry, "=")
		values["${"+name+"}"] = value
	}
	var out []string
	for _, word := range argv {
		if IsHiddenArgument(word) {
			value, ok := values[word]
			if !ok {
				return nil, fmt.Errorf("the command needs the secret variable %s; run form up to set it", word)
			}
			word = value
		}
		out = append(out, word)
	}
	return out, nil
}
