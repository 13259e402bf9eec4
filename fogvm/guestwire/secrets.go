package guestwire

import (
	"bytes"
	"log/slog"
	"slices"

	"github.com/formthefog/formation/store/run"
)

// SecretsDir is a tmpfs with one file per secret. Only the entrypoint's user can read the files,
// except in an image (see secretstore.FileMode).
const SecretsDir = "/run/secrets"

// Secret is a value that neither host nor guest writes to disk. Printing or logging hides it.
type Secret struct {
	Name  string `json:"name"`
	Value []byte `json:"value"`
	// Env also passes the secret to the entrypoint as a variable, from its next start on.
	Env bool `json:"env,omitempty"`
}

// String hides the value.
func (s Secret) String() string { return "secret " + s.Name }

// GoString hides the value.
func (s Secret) GoString() string { return s.String() }

// LogValue hides the value.
func (s Secret) LogValue() slog.Value { return slog.StringValue(s.String()) }

// EqualSecrets reports whether two lists have the same secrets in the same order.
func EqualSecrets(a, b []Secret) bool {
	return slices.EqualFunc(a, b, func(x, y Secret) bool {
		return x.Name == y.Name && x.Env == y.Env && bytes.Equal(x.Value, y.Value)
	})
}

// IsBundlePart reports whether the secret is a part of BundledVariables.
func (s Secret) IsBundlePart() bool { return s.Env && run.IsVariablesSecret(s.Name) }

// BundledVariables returns the variables of the bundle among the secrets, as "K=V". The only
// error is run.ErrPartialVariables.
func BundledVariables(secrets []Secret) ([]string, error) {
	parts := map[string][]byte{}
	for _, s := range secrets {
		if s.IsBundlePart() {
			parts[s.Name] = s.Value
		}
	}
	return run.UnpackVariables(parts)
}
