package boottime

import (
	"os"
	"strings"
)

// ID returns the kernel's random boot_id, which identifies the current boot.
func ID() (string, error) {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(b)), err
}
