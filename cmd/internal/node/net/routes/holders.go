package routes

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/jsonfile"
)

// Holder is the instance that an ingress has served under a name or a port.
type Holder struct {
	Owner    stmt.Key `json:"owner"`
	Instance string   `json:"instance"`
}

// Holders are by host name, by port, as in "7000/tcp", and by APP.OWNER.
type Holders map[string]Holder

// LoadHolders returns none if the file does not exist.
func LoadHolders(path string) (h Holders, err error) {
	if err := jsonfile.ReadIfExists(path, &h); err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return h, nil
}

// Save replaces the file.
func (h Holders) Save(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return jsonfile.Write(path, h)
}
