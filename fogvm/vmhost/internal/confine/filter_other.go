//go:build !amd64 && !arm64

package confine

import (
	"fmt"
	"runtime"
)

func filterSystemCalls() error {
	return fmt.Errorf("there is no seccomp filter for %s; VMs need an amd64 or arm64 host", runtime.GOARCH)
}
