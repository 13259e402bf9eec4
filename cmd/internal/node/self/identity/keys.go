package identity

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/nodekeys"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
)

// keyFiles reads and creates the key files of one start.
type keyFiles struct {
	password nodekeys.Password
	plain    []plainKey // that should be encrypted
}

type plainKey struct {
	path string
	key  ed25519.PrivateKey
}

// FindPassword is nodekeys.FindPassword, with an error for the operator.
func FindPassword(file string) (nodekeys.Password, error) {
	p, err := nodekeys.FindPassword(file, os.Getenv)
	if err != nil {
		return p, api.Problemf(api.ExitUsage, "%v", err).WithHint("write the password of the node's keys into that file, or correct password-file")
	}
	return p, nil
}

// load reads a key. With create, it generates one if the file is missing.
func (k *keyFiles) load(path string, create bool) (key ed25519.PrivateKey, fresh bool, err error) {
	key, encrypted, err := nodekeys.Load(path, k.password)
	if errors.Is(err, fs.ErrNotExist) && create {
		key, err = nodekeys.Create(path, k.password)
		return key, true, err
	}
	if err == nil && !encrypted && k.password.IsSet() {
		k.plain = append(k.plain, plainKey{path, key})
	}
	return key, false, KeyProblem(path, k.password, err)
}

// Password returns the password that opened the keys. It may be unset.
func (i *Identity) Password() nodekeys.Password { return i.keys.password }

// EncryptPlainKeys encrypts the plain keys that Load has read. Every key has opened by then, so a
// wrong password encrypts nothing. A node must start on a full disk too, so a failure is only a warning.
func (i *Identity) EncryptPlainKeys() (notes, warnings []string) {
	k := &i.keys
	for _, p := range k.plain {
		if err := nodekeys.Rewrite(p.path, p.key, k.password); err != nil {
			warnings = append(warnings, fmt.Sprintf("%s may still be readable without the password: %v; correct that, and restart formd", p.path, err))
			continue
		}
		notes = append(notes, fmt.Sprintf("encrypted %s with the password in %s; every start now needs that password; to undo this: formd key decrypt --data %s",
			p.path, k.password, filepath.Dir(p.path)))
	}
	k.plain = nil
	return notes, warnings
}

// KeyProblem explains an error of nodekeys.Load.
func KeyProblem(path string, p nodekeys.Password, err error) error {
	since := ""
	if info, err := os.Stat(path); err == nil {
		since = " on " + info.ModTime().Format(time.DateOnly)
	}
	const sources = "formd takes the password from password-file, the systemd credential " + nodekeys.Credential + ", FORMD_PASSWORD or PASSWORD, in this order"
	switch damaged, _ := errors.AsType[*nodekeys.DamagedError](err); {
	case err == nil:
		return nil
	case damaged != nil:
		return damagedFileProblem(path, damaged.Why)
	case errors.Is(err, nodekeys.ErrNoPassword):
		return api.Problemf(api.ExitNotAllowed, "%s was encrypted%s, and formd has no password for it", path, since).
			WithHint(sources +
				"; if you chose none for formd, it is the PASSWORD that was set for form then; to start without one from now on, set it once and run: formd key decrypt --data " +
				filepath.Dir(path))
	case errors.Is(err, keystore.ErrPassword):
		return api.Problemf(api.ExitNotAllowed, "the password in %s does not open %s, which was encrypted%s", p, path, since).
			WithHint(sources + "; to change the password: formd key encrypt --data " + filepath.Dir(path) + " --password-file OLD --new-password-file NEW")
	}
	return fmt.Errorf("key: %w", err)
}
