//go:build !linux

package checkout

import (
	"fmt"
	"syscall"
)

// identifyFolder relies on APFS, which does not reuse the numbers of inodes.
func identifyFolder(dir string) (string, error) {
	var st syscall.Stat_t
	err := syscall.Stat(dir, &st)
	return fmt.Sprint(st.Ino), err
}
