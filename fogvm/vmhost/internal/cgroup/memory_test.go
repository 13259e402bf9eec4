package cgroup

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestHostMemoryIsThatOfTheCgroupAroundTheVMs(t *testing.T) {
	machine := HostMemory{8000, 6000, 500}
	for name, c := range map[string]struct {
		controller string
		files      map[string]string
		want       HostMemory
	}{
		"no limit":          {"", map[string]string{"own/memory.max": "max\n"}, machine},
		"a container":       {"", map[string]string{"own/memory.max": "2000\n", "own/memory.current": "1900\n", "own/memory.stat": "anon 5\nactive_file 30\ninactive_file 70\n"}, HostMemory{2000, 200, 0}},
		"only formd's unit": {"", map[string]string{"own/memory.max": "300\n", subtreeControl: "cpu memory pids\n"}, machine},
		"above, in v1":      {"memory", map[string]string{"memory.limit_in_bytes": "1000\n", "memory.usage_in_bytes": "900\n", "memory.stat": "total_inactive_file 50\n"}, HostMemory{1000, 150, 0}},
	} {
		root := t.TempDir()
		c.files["cgroup.procs"], c.files["own/cgroup.procs"] = "", ""
		for file, text := range c.files {
			if err := errors.Join(os.MkdirAll(filepath.Join(root, "own"), 0o700), os.WriteFile(filepath.Join(root, file), []byte(text), 0o600)); err != nil {
				t.Fatal(err)
			}
		}
		if got := applyLimits(machine, map[string]string{c.controller: filepath.Join(root, "own")}); got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}
