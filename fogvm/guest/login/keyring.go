package login

import (
	"bytes"
	"slices"
	"sync"

	"golang.org/x/crypto/ssh"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// Keyring has the users and owner keys that may log in. The host sends the owner's keys in the
// configuration, and again whenever they change. Different goroutines apply the two. Keys that were
// sent separately always win, because the configuration is older.
type Keyring struct {
	Write func(users []guestwire.User, owner []string) error // calls are serialized

	mu         sync.Mutex
	users      []guestwire.User
	owner      []string
	configured bool
	replaced   bool // owner is newer than the configuration's keys
}

// ApplyConfig sets the users, and the owner's keys unless newer ones have arrived.
func (k *Keyring) ApplyConfig(cfg guestwire.Config) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.users, k.configured = cfg.Users, true
	if !k.replaced {
		k.owner = cfg.SSHKeys
	}
	return k.Write(k.users, k.owner)
}

// ReplaceOwnerKeys sets the owner's keys. They are written once the users are known.
func (k *Keyring) ReplaceOwnerKeys(owner []string) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.owner, k.replaced = owner, true
	if !k.configured {
		return nil
	}
	return k.Write(k.users, k.owner)
}

// ListOwnerKeys returns a copy of the owner's keys.
func (k *Keyring) ListOwnerKeys() []string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return append([]string{}, k.owner...) // never nil: an agent would ignore null
}

// IsAuthorized reports whether a key, in SSH wire format, may log in to an account of an image. The
// owner's keys open every account, except root if the pack forbids that.
func (k *Keyring) IsAuthorized(acc Account, key []byte) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if acc.UID == 0 && !allowsRootLogin(k.users) {
		return false
	}
	lines := slices.Clone(k.owner)
	for _, u := range k.users {
		if u.Name == acc.Name {
			lines = append(lines, u.SSHKeys...)
		}
	}
	return slices.ContainsFunc(lines, func(line string) bool {
		known, _, _, _, err := ssh.ParseAuthorizedKey([]byte(line))
		return err == nil && bytes.Equal(known.Marshal(), key)
	})
}
