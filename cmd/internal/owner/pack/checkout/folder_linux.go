package checkout

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// identifyFolder includes the time of creation, because file systems reuse the numbers of inodes.
func identifyFolder(dir string) (string, error) {
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_INO|unix.STATX_BTIME, &st)
	return fmt.Sprint(st.Ino, st.Btime.Sec, st.Btime.Nsec), err
}
