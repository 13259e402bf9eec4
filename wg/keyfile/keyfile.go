// Package keyfile stores a WireGuard private key in a file.
//
// Not guaranteed: that two callers who create the file at the same time get the same key.
package keyfile

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/formthefog/formation/internal/whole"
)

var (
	// ErrOpen means that users other than the owner may read or write the key file.
	ErrOpen = errors.New("other users can access the key file")
	// ErrNoKey means that the file does not contain a key.
	ErrNoKey = errors.New("no WireGuard key")
)

// maxKeyFile limits the size of a key file, in bytes: base64 and a newline.
const maxKeyFile = 64

// Load reads a private key in the format of wg genkey. If the file does not exist, Load creates it
// with a new key. Errors wrap ErrOpen, ErrNoKey or a system error.
func Load(path string) (wgtypes.Key, error) {
	key, err := readKey(path)
	if errors.Is(err, fs.ErrNotExist) {
		if key, err = wgtypes.GeneratePrivateKey(); err != nil {
			return wgtypes.Key{}, fmt.Errorf("generate a key: %w", err)
		}
		return key, whole.Write(path, []byte(key.String()+"\n"), 0o600)
	}
	return key, err
}

func readKey(path string) (wgtypes.Key, error) {
	f, err := os.Open(path)
	if err != nil {
		return wgtypes.Key{}, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return wgtypes.Key{}, err
	}
	if mode := info.Mode().Perm(); mode&0o077 != 0 {
		return wgtypes.Key{}, fmt.Errorf("%s: %w (mode %04o)", path, ErrOpen, mode)
	}
	b, err := io.ReadAll(io.LimitReader(f, maxKeyFile+1))
	if err != nil {
		return wgtypes.Key{}, fmt.Errorf("read %s: %w", path, err)
	}
	if len(b) > maxKeyFile {
		return wgtypes.Key{}, fmt.Errorf("%s: %w: it is too long", path, ErrNoKey)
	}
	key, err := wgtypes.ParseKey(strings.TrimSpace(string(b)))
	if err != nil || key == (wgtypes.Key{}) {
		return wgtypes.Key{}, fmt.Errorf("%s: %w", path, ErrNoKey)
	}
	return key, nil
}
