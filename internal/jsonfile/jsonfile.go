// Package jsonfile keeps one value in a file, as JSON. A crash leaves the old or the new value.
package jsonfile

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"

	"github.com/formthefog/formation/internal/whole"
)

// Read decodes a file into v.
func Read(path string, v any) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, v)
}

// ReadIfExists is Read, except that a missing file leaves v unchanged.
func ReadIfExists(path string, v any) error {
	if err := Read(path, v); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Write durably creates or replaces a file in an existing folder. Only this user can read the file.
func Write(path string, v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return whole.Write(path, text, 0o600)
}
