package offer

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/vmhost"
)

// Visitors returns how many connections of visitors this node carries at once, as an ingress or as a guest's host.
func Visitors() (int, error) {
	memory, err := vmhost.HostMemory()
	var files unix.Rlimit
	if err := errors.Join(err, unix.Getrlimit(unix.RLIMIT_NOFILE, &files)); err != nil {
		return 0, fmt.Errorf("limits of this host: %w", err)
	}
	return visitorsFor(memory, files.Cur), nil
}

// visitorsFor leaves descriptors for the node's own work: a visitor needs two, and an idle browser one.
func visitorsFor(memory, files uint64) int {
	const least, most, memoryEach = 6 << 10, 48 << 10, 512 << 10 // the stack of a guest's network has 49,536 ports
	return int(min(max(memory/memoryEach, least), most, files/3))
}
