package kit

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
)

// A device's WireGuard key is in the owner's statements, so its derivation must never change.
func TestMeshKey(t *testing.T) {
	key, err := MeshKey(ed25519.NewKeyFromSeed(bytes.Repeat([]byte{1}, ed25519.SeedSize)))
	if err != nil {
		t.Fatal(err)
	}
	if got, want := key.PublicKey().String(), "UPNgZ2qu8LEHgH4vBdMLQceCpw8kR1u+2YOcs6zPX0s="; got != want {
		t.Errorf("public key %s, want %s", got, want)
	}
	if key[0]&7 != 0 || key[31]&0xc0 != 0x40 {
		t.Error("the key is not clamped")
	}
	other, err := MeshKey(ed25519.NewKeyFromSeed(bytes.Repeat([]byte{2}, ed25519.SeedSize)))
	if err != nil || other == key {
		t.Errorf("another device has the same key (%v)", err)
	}
}

func TestDeviceIsMadeOnce(t *testing.T) {
	path := filepath.Join(t.TempDir(), "kit", "device.pem")
	if _, err := LoadDevice(path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("before: %v", err)
	}
	key, made, err := LoadOrCreateDevice(path)
	if err != nil || !made {
		t.Fatal(made, err)
	}
	again, made, err := LoadOrCreateDevice(path)
	if err != nil || made || !again.Equal(key) {
		t.Errorf("the second call should load the same key: created = %v, %v", made, err)
	}
	info, err := os.Stat(path)
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("mode %v, %v", info.Mode(), err)
	}
	if err := os.Chmod(path, 0o644); err != nil {
		t.Fatal(err)
	}
	if _, _, err := LoadOrCreateDevice(path); !errors.Is(err, keystore.ErrExposed) {
		t.Errorf("loading a world-readable key: %v, want ErrExposed", err)
	}
}

// Each key gets a mesh agent of its own, so callers that find no key must agree on one.
func TestConcurrentCallersGetOneDevice(t *testing.T) {
	for range 5 {
		path := filepath.Join(t.TempDir(), "kit", "device.pem")
		keys := make([]ed25519.PrivateKey, 16)
		var created atomic.Int32
		var callers sync.WaitGroup
		begin := make(chan struct{})
		for i := range keys {
			callers.Go(func() {
				<-begin
				key, made, err := LoadOrCreateDevice(path)
				keys[i] = key
				if err != nil {
					t.Error(err)
				}
				if made {
					created.Add(1)
				}
			})
		}
		close(begin)
		callers.Wait()
		if n := created.Load(); n != 1 {
			t.Fatalf("%d callers created a key, want 1", n)
		}
		saved, err := LoadDevice(path)
		if err != nil {
			t.Fatal(err)
		}
		for i, key := range keys {
			if !key.Equal(saved) {
				t.Fatalf("caller %d got a key that is not in the file", i)
			}
		}
	}
}
