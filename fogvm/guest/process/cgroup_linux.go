package process

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Cgroup is a control group. It contains all descendants of its processes, including daemons that
// leave their session. A nil cgroup is empty.
type Cgroup struct{ Dir string }

// NewCgroup creates a group below the folder root, unless it exists.
func NewCgroup(root, name string) (*Cgroup, error) {
	dir := filepath.Join(root, name)
	if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	return &Cgroup{dir}, nil
}

// ListPIDs returns the group's processes.
func (g *Cgroup) ListPIDs() []int {
	if g == nil {
		return nil
	}
	data, err := os.ReadFile(filepath.Join(g.Dir, "cgroup.procs"))
	if err != nil {
		return nil // the group was removed, so it is empty
	}
	var out []int
	for f := range strings.FieldsSeq(string(data)) {
		if pid, err := strconv.Atoi(f); err == nil && pid > 0 {
			out = append(out, pid)
		}
	}
	return out
}

// CPUTime returns the time that the group has used, or 0 if that is unknown.
func (g *Cgroup) CPUTime() time.Duration {
	if g == nil {
		return 0
	}
	data, err := os.ReadFile(filepath.Join(g.Dir, "cpu.stat"))
	if err != nil {
		return 0
	}
	var micros int64
	if _, err := fmt.Sscanf(string(data), "usage_usec %d", &micros); err != nil {
		return 0
	}
	return time.Duration(micros) * time.Microsecond
}

// Terminate sends SIGTERM to all processes, and SIGKILL after grace. It gives up on a process that
// is stuck in the kernel. It reports whether it sent SIGKILL.
func (g *Cgroup) Terminate(grace time.Duration) (killed bool) {
	deadline := time.Now().Add(grace)
	asked := map[int]bool{}
	for {
		left := g.ListPIDs()
		if len(left) == 0 || time.Since(deadline) > 2*time.Second {
			return killed
		}
		sig := unix.SIGTERM
		if time.Now().After(deadline) {
			sig, killed = unix.SIGKILL, true
		}
		for _, pid := range left {
			if !asked[pid] || sig == unix.SIGKILL {
				asked[pid] = true
				_ = unix.Kill(pid, sig) // it may have ended meanwhile
			}
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// OwnsSocket reports whether a process of the group has the socket open.
func (g *Cgroup) OwnsSocket(inode uint64) bool {
	return slices.ContainsFunc(g.ListPIDs(), func(pid int) bool { return HasSocket(pid, inode) })
}

// HasSocket reports whether a process has the socket open.
func HasSocket(pid int, inode uint64) bool {
	dir := filepath.Join("/proc", strconv.Itoa(pid), "fd")
	open, err := os.ReadDir(dir)
	if err != nil {
		return false // it has ended
	}
	want := "socket:[" + strconv.FormatUint(inode, 10) + "]"
	for _, f := range open {
		if to, err := os.Readlink(filepath.Join(dir, f.Name())); err == nil && to == want {
			return true
		}
	}
	return false
}
