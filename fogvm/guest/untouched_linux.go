package guest

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// The agent writes the VM's users into the account files, which then count as changed. It records
// their hashes, so that guestwire's changes.sh can omit a file that only the agent has changed. An unused VM
// then has nothing to commit.

const (
	// untouchedList is a file on the disk with one line "SHA-256 PATH" for each such file.
	untouchedList = "untouched"
	changedFiles  = "upper" // the folder on the disk with the VM's changes
)

// findUntouched reports for each account file whether only the agent has changed it. disk is the
// mount point of the VM's disk.
func findUntouched(disk string) (map[string]bool, error) {
	list, err := os.ReadFile(filepath.Join(disk, untouchedList))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	out := map[string]bool{}
	for _, path := range accountPaths {
		sum, err := hashFile(filepath.Join(disk, changedFiles, path))
		if errors.Is(err, fs.ErrNotExist) {
			out[path] = true // unchanged from the pack
			continue
		}
		if err != nil {
			return nil, err
		}
		out[path] = strings.Contains(string(list), sum+" "+path+"\n")
	}
	return out, nil
}

// recordUntouched records the current hashes of the account files that are true in paths.
func recordUntouched(disk string, paths map[string]bool) error {
	list := ""
	for _, path := range accountPaths {
		if !paths[path] {
			continue
		}
		sum, err := hashFile(filepath.Join(disk, changedFiles, path))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		list += sum + " " + path + "\n"
	}
	return writeFile(filepath.Join(disk, untouchedList), list, 0o600)
}

func hashFile(path string) (string, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:]), nil
}
