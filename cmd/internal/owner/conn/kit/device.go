package kit

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
)

// meshInfo separates a device's WireGuard key from every other use of its key.
const meshInfo = "formation/mesh-device/1"

// Device returns the path of this machine's device key, which identifies it on the mesh. Do not
// copy the key: two machines with one key disconnect each other.
func (d Dir) Device() string { return filepath.Join(d.Config, "device.pem") }

// Interface returns the key path for this machine's permanent interface, a separate device.
func (d Dir) Interface() string { return filepath.Join(d.Config, "interface.pem") }

// LoadDevice reads a device key. The error wraps fs.ErrNotExist if the file is missing. Like the
// SSH key, a device key is not encrypted. It opens connections for the owner until the owner
// removes the device, but it cannot sign for the owner.
func LoadDevice(path string) (ed25519.PrivateKey, error) {
	key, err := keystore.Load(path, func() ([]byte, error) { return nil, errors.New("a device's key has no password") })
	if err != nil {
		return nil, fmt.Errorf("device: %w", err)
	}
	return key, nil
}

// LoadOrCreateDevice is like LoadDevice, but creates a missing key. made reports whether it did.
// Concurrent callers get the same key, also in different processes, and only one creates it.
func LoadOrCreateDevice(path string) (key ed25519.PrivateKey, made bool, err error) {
	key, err = LoadDevice(path)
	if !errors.Is(err, fs.ErrNotExist) {
		return key, false, err
	}
	lock, err := lockDir(filepath.Dir(path))
	if err != nil {
		return nil, false, fmt.Errorf("device: %w", err)
	}
	defer lock.Close()
	if key, err = LoadDevice(path); !errors.Is(err, fs.ErrNotExist) {
		return key, false, err // another caller had the lock first
	}
	if _, key, err = ed25519.GenerateKey(rand.Reader); err != nil {
		return nil, false, fmt.Errorf("device: %w", err)
	}
	if err := keystore.Save(path, key, nil); err != nil {
		return nil, false, fmt.Errorf("device: %w", err)
	}
	return key, true, nil
}

// lockDir creates a folder and waits for an exclusive lock on it. Closing the result releases the lock.
// A lock file would not do: root may create a key in a user's kit, and would own that file.
func lockDir(dir string) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX); err != nil {
		return nil, errors.Join(fmt.Errorf("lock %s: %w", dir, err), f.Close())
	}
	return f, nil
}

// MeshKey derives a device's private WireGuard key by HKDF-SHA256. A device therefore needs only
// one file, and a delegated device key is enough to join the mesh.
func MeshKey(device ed25519.PrivateKey) (wgtypes.Key, error) {
	seed, err := hkdf.Key(sha256.New, device.Seed(), nil, meshInfo, wgtypes.KeyLen)
	if err != nil {
		return wgtypes.Key{}, fmt.Errorf("derive the mesh key: %w", err)
	}
	key := wgtypes.Key(seed)
	key[0] &= 248 // clamp, as `wg genkey` does and standard clients expect
	key[31] = key[31]&127 | 64
	return key, nil
}
