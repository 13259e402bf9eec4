package durable

import (
	"os"
)

// CanStat reports whether a file or folder is known to exist. Any error counts as its absence.
func CanStat(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
