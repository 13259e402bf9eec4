package cgroup

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"
)

// HostMemory is the memory that VMs and the rest of their host share, in bytes.
type HostMemory struct {
	Total uint64
	// Available includes page cache that the host can drop. FreeSwap is 0 under a cgroup's limit.
	Available, FreeSwap uint64
}

// ReadHostMemory measures the machine, or the tightest cgroup around all VMs, such as that of a container.
func ReadHostMemory() (m HostMemory, err error) {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return m, err
	}
	info, err := proc.Meminfo()
	if err != nil {
		return m, err
	}
	if info.MemTotalBytes == nil || info.MemAvailableBytes == nil || info.SwapFreeBytes == nil {
		return m, errors.New("the kernel does not report the available memory")
	}
	parents, _ := cgroupParents(Root) // a host without cgroups has no limit
	return applyLimits(HostMemory{*info.MemTotalBytes, *info.MemAvailableBytes, *info.SwapFreeBytes}, parents), nil
}

// applyLimits gets the result of cgroupParents.
func applyLimits(m HostMemory, parents map[string]string) HostMemory {
	dirs, limitFile, usageFile, prefix := cgroupAncestors(parents["memory"]), "memory.limit_in_bytes", "memory.usage_in_bytes", "total_"
	if own := parents[""]; own != "" {
		dirs, limitFile, usageFile, prefix = cgroupAncestors(own), "memory.max", "memory.current", ""
		// The VMs may run beside formd's own cgroup; see unifiedParent.
		dirs = dirs[max(0, slices.IndexFunc(dirs, func(dir string) bool { return mayMoveInto(dir) && delegatesControllers(dir) })):]
	}
	machine := m.Total
	for _, dir := range dirs {
		if limit := readNumbers(dir, limitFile)[""]; limit > 0 && limit < machine {
			stat := readNumbers(dir, "memory.stat")
			room := limit + stat[prefix+"active_file"] + stat[prefix+"inactive_file"]
			m = HostMemory{Total: min(m.Total, limit), Available: min(m.Available, room-min(room, readNumbers(dir, usageFile)[""]))}
		}
	}
	return m
}

// readNumbers returns the numbers of a cgroup's file by the words before them. A limit that is "max" or missing is 0.
func readNumbers(dir, file string) map[string]uint64 {
	text, _ := os.ReadFile(filepath.Join(dir, file)) // a cgroup without the controller has no such file
	numbers := map[string]uint64{}
	for line := range strings.Lines(string(text)) {
		at := strings.LastIndexByte(line, ' ')
		if n, err := strconv.ParseUint(strings.TrimSpace(line[at+1:]), 10, 64); err == nil {
			numbers[line[:max(at, 0)]] = n
		}
	}
	return numbers
}
