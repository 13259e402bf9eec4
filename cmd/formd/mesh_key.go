package main

import (
	"errors"
	"fmt"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/wg"
	"github.com/formthefog/formation/wg/keyfile"
)

// loadMeshKey reads this node's private WireGuard key, or creates it.
func loadMeshKey(path string) (wg.Key, error) {
	key, err := keyfile.Load(path)
	switch {
	case errors.Is(err, keyfile.ErrOpen):
		return key, api.Problemf(api.ExitNotAllowed, "mesh key: %v", err).
			WithHint("chmod 600 " + path + "; if somebody may have read the key, delete it, and the next start creates a new one")
	case errors.Is(err, keyfile.ErrNoKey):
		return key, api.Problemf(api.ExitFailed, "mesh key: %v", err).WithHint("delete the file, and the next start creates a new key")
	case err != nil:
		return key, fmt.Errorf("mesh key: %w", err)
	}
	return key, nil
}
