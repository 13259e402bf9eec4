package cgroup

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// fakeCgroups makes a cgroup v2 hierarchy from the delegated controllers of each path. A "busy"
// cgroup cannot enable any.
func fakeCgroups(t *testing.T, passes map[string]string) (root string) {
	t.Helper()
	root = t.TempDir()
	for path, passed := range passes {
		dir := filepath.Join(root, path)
		control := filepath.Join(dir, subtreeControl)
		must(t, os.MkdirAll(dir, 0o755))
		must(t, os.WriteFile(filepath.Join(dir, "cgroup.procs"), nil, 0o644))
		if passed == "busy" {
			must(t, os.Mkdir(control, 0o755))
			continue
		}
		must(t, os.WriteFile(control, []byte(passed+"\n"), 0o644))
	}
	return root
}

// The first cgroup that delegates all controllers wins. The host is changed only without one.
func TestUnifiedParent(t *testing.T) {
	const own = "system.slice/formd.service"
	for _, c := range []struct {
		name    string
		passes  map[string]string
		want    string
		changed bool
	}{
		{"a service", map[string]string{"": "cpuset cpu io memory pids", "system.slice": "memory pids", own: "busy"}, "", false},
		{"the slice delegates all controllers", map[string]string{"": "cpu memory pids", "system.slice": "memory cpu pids", own: "busy"}, "system.slice", false},
		{"delegated and prepared", map[string]string{"": "cpu memory pids", "system.slice": "memory", own: "pids cpu memory"}, own, false},
		{"no cgroup delegates all controllers", map[string]string{"": "memory", "system.slice": "memory pids", own: "busy"}, "system.slice", true},
		{"nobody can", map[string]string{"": "busy", "system.slice": "busy", own: "busy"}, own, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			root := fakeCgroups(t, c.passes)
			parents := parentsOf(root, "0::/"+own+"\n")
			if want := map[string]string{"": filepath.Join(root, own)}; !maps.Equal(parents, want) {
				t.Fatalf("own is %v", parents)
			}
			if got := unifiedParent(parents[""]); got != filepath.Join(root, c.want) {
				t.Errorf("got %s, want %s", got, filepath.Join(root, c.want))
			}
			for path, passed := range c.passes {
				data, err := os.ReadFile(filepath.Join(root, path, subtreeControl))
				switch {
				case passed == "busy":
				case c.changed && path == c.want:
					if !strings.HasPrefix(string(data), "+memory +cpu +pids") {
						t.Errorf("%q has %q, %v", path, data, err)
					}
				case string(data) != passed+"\n":
					t.Errorf("%q has %q, %v", path, data, err)
				}
			}
		})
	}
}

func TestCgroupLimitsAreWrittenOrReported(t *testing.T) {
	vm := vmspec.VM{VCPU: 2, MemoryBytes: 1 << 30}
	want := map[string]string{"memory.max": "1904214016", "cpu.max": "300000 100000", "pids.max": "1024"}
	folder := filepath.Join(t.TempDir(), "formation-x")
	c := &Group{}
	err := c.addFolder(folder, cgroupLimits(vm)[""])
	for name := range want {
		if err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("%s is missing: %v", name, err)
		}
		must(t, os.WriteFile(filepath.Join(folder, name), nil, 0o644))
	}
	want["io.weight"] = "50" // io.bfq.weight stays missing
	must(t, os.WriteFile(filepath.Join(folder, "io.weight"), nil, 0o644))
	if err := c.addFolder(folder, cgroupLimits(vm)[""]); err != nil {
		t.Error(err)
	}
	for name, value := range want {
		if data, err := os.ReadFile(filepath.Join(folder, name)); string(data) != value {
			t.Errorf("%s is %q, %v", name, data, err)
		}
	}
}

// Next to v1, a v2 hierarchy has no controllers. A missing controller is reported.
func TestCgroupParentsBesideV1(t *testing.T) {
	root := fakeCgroups(t, map[string]string{"memory/a": "", "pids/b": "", "unified/c": ""})
	want := map[string]string{"memory": filepath.Join(root, "memory/a"), "pids": filepath.Join(root, "pids/b")}
	if got := parentsOf(root, "9:pids:/b\n4:memory:/a\n1:cpu:/gone\n0::/c\n"); !maps.Equal(got, want) {
		t.Errorf("got %v", got)
	}
}

func TestAllowanceCoversThePageTablesOfTheLargestVM(t *testing.T) {
	vm := vmspec.VM{VCPU: 128, MemoryBytes: 250 << 30}
	if spare, tables := MemoryLimit(vm)-vm.MemoryBytes, 3*8*vm.MemoryBytes/4096; spare < tables+qemuOverhead {
		t.Errorf("QEMU may use %d MiB, and page tables take %d", spare>>20, tables>>20)
	}
}

func TestTranslationBufferFitsTheOverhead(t *testing.T) {
	if TranslationBuffer > qemuOverhead/2 {
		t.Errorf("buffer %d, overhead %d", TranslationBuffer, qemuOverhead)
	}
}

// must ends the test if a step of its set-up has failed.
func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
