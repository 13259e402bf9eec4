package run

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

var imageVariable = regexp.MustCompile(`^[!-<>-~]+$`)

// IsImageVariable reports whether a container image may have a variable of this name. Images use
// names that no shell accepts, such as "discovery.type".
func IsImageVariable(name string) bool { return len(name) <= 256 && imageVariable.MatchString(name) }

const (
	// MaxVariablesBytes bounds a bundle of variables. Linux has the same bound for a single one.
	MaxVariablesBytes = 128 << 10
	variablesPrefix   = "formation.env."
)

// ErrPartialVariables means that parts of a bundle are missing, or belong to another bundle.
var ErrPartialVariables = errors.New("the bundled variables are incomplete")

// VariablesSecret returns the secret name for part n, from 0, of an instance's bundled variables.
// An instance may need more variables than it may have secrets, so the variables are bundled into a
// few secrets.
func VariablesSecret(n int) string { return variablesPrefix + strconv.Itoa(n) }

// IsVariablesSecret reports whether name has the form that VariablesSecret returns.
func IsVariablesSecret(name string) bool { return strings.HasPrefix(name, variablesPrefix) }

// PackVariables bundles vars into parts of at most size bytes. Equal variables give equal parts.
// The joined parts are a SHA-256 sum followed by the entries that it covers, each "NAME=value" and
// a zero byte. Parts are delivered separately, and the sum shows when all have arrived.
func PackVariables(vars map[string]string, size int) ([][]byte, error) {
	var entries []byte
	for _, name := range slices.Sorted(maps.Keys(vars)) {
		switch value := vars[name]; {
		case !IsImageVariable(name):
			return nil, fmt.Errorf("%.80q is not a valid variable name; use 1 to 256 ASCII characters without spaces or =", name)
		case strings.ContainsRune(value, 0):
			return nil, fmt.Errorf("the value of %s has a zero byte; encode it, for example as base64", name)
		case len(entries)+len(name)+len(value)+2 > MaxVariablesBytes:
			return nil, fmt.Errorf("with %s the variables have more than %d KiB; move large values into files", name, MaxVariablesBytes>>10)
		default:
			entries = fmt.Appendf(entries, "%s=%s\x00", name, value)
		}
	}
	sum := sha256.Sum256(entries)
	return slices.Collect(slices.Chunk(append(sum[:], entries...), size)), nil
}

// UnpackVariables returns the "NAME=value" entries of a bundle, given its parts by name. Without
// parts it returns nil. The only error is ErrPartialVariables.
func UnpackVariables(parts map[string][]byte) ([]string, error) {
	if len(parts) == 0 {
		return nil, nil
	}
	var joined []byte
	// Parts of an earlier, longer bundle may follow the last part.
	for n := range len(parts) {
		if joined = append(joined, parts[VariablesSecret(n)]...); len(joined) < sha256.Size {
			continue
		}
		entries := joined[sha256.Size:]
		if sum := sha256.Sum256(entries); bytes.HasPrefix(joined, sum[:]) {
			return strings.FieldsFunc(string(entries), func(r rune) bool { return r == 0 }), nil
		}
	}
	return nil, ErrPartialVariables
}

// NeededSecret names a secret in a list of those that an app needs. A variable gets a "$" in front,
// because the app would not see a file of the same name.
func NeededSecret(name string, env bool) string {
	if env && !IsVariablesSecret(name) {
		return "$" + name
	}
	return name
}

// DescribeSecrets returns such a list for people, who never chose the names of a bundle.
func DescribeSecrets(names []string) []string {
	out := slices.DeleteFunc(slices.Clone(names), IsVariablesSecret)
	if len(out) < len(names) {
		out = append(out, "the variables from its compose file or --env-file")
	}
	if rest := slices.DeleteFunc(slices.Clone(out), func(name string) bool { return PrivateArchiveOf(name) != "" }); len(rest) < len(out) {
		return append(rest, "the keys and .env files of its commits")
	}
	return out
}
