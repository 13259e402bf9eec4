package appspec

import (
	"strings"
)

// SecretName reports whether s is a valid name for a secret: 1 to MaxSecretName characters of
// [A-Za-z0-9_.-], not starting with "." or "-".
func SecretName(s string) bool {
	if s == "" || len(s) > MaxSecretName || s[0] == '.' || s[0] == '-' {
		return false
	}
	for _, c := range []byte(s) {
		if (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && !strings.ContainsRune("_.-", rune(c)) {
			return false
		}
	}
	return true
}

// Limits of the secrets that a spec can name.
const (
	// MaxSecrets is the most secrets of one instance. Beyond it, the lowest names count.
	MaxSecrets = 64
	// MaxSecretName is the longest name of a secret in bytes.
	MaxSecretName = 63
)
