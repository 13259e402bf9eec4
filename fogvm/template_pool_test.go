package fogvm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/internal/protocol/guestwire"
)

// poolRig is a pool on a host with room for three templates of 1 GiB.
type poolRig struct {
	*templatePool
	t         *testing.T
	available uint64
	used      map[string]uint64
	failure   error
	tries     int
	endless   bool // making a template never finishes
}

func (r *poolRig) makeTemplate(ctx context.Context, of templateRecipe) (*template, error) {
	if r.endless {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	if r.tries++; r.failure != nil {
		return nil, r.failure
	}
	memory, err1 := sealableFile()
	devices, err2 := sealableFile()
	return &template{id: of.key, of: of.of, memory: memory, devices: devices}, errors.Join(err1, err2)
}

func (r *poolRig) hostMemory() (total, available uint64, err error) {
	return 3 * templateShare << 30, r.available, nil
}

func (r *poolRig) templatesInUse() (map[string]uint64, error) { return r.used, nil }

// recipesNamed makes a recipe for each word: a base template for "base", else a pack template.
func recipesNamed(kinds string) (out []templateRecipe) {
	for _, kind := range strings.Fields(kinds) {
		r := templateRecipe{key: kind, of: PackTemplate, vm: VM{MemoryBytes: 1 << 30}}
		if kind == "base" {
			r.of = BaseTemplate
		}
		out = append(out, r)
	}
	return out
}

// after requests the wanted templates for d, and then checks which exist.
func (r *poolRig) after(d time.Duration, wanted, want string) {
	r.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(templateInterval) {
		if err := r.updateTemplates(r.t.Context(), recipesNamed(wanted), func(string) bool { return time.Now().Before(end) }); err != nil {
			r.t.Fatal(err)
		}
	}
	var there []string
	for _, kind := range strings.Fields("base a b c d") {
		if k := r.entries[kind]; k != nil && k.made != nil {
			there = append(there, kind)
		}
	}
	if got := strings.Join(there, " "); got != want {
		r.t.Errorf("after requesting %q for %s, the pool has the templates %q, want %q", wanted, d, got, want)
	}
}

func TestTemplatePool(t *testing.T) {
	for name, test := range map[string]func(*testing.T, *poolRig){
		"no template is made for a short-lived VM": func(_ *testing.T, r *poolRig) {
			r.after(templateDelay/2, "base a", "")
			r.after(time.Minute, "", "")
		},
		"an unused pack template expires before a base template": func(_ *testing.T, r *poolRig) {
			r.after(time.Minute, "base a", "base a")
			r.after(time.Minute, "", "base a")
			r.after(2*time.Minute, "", "base")
			r.after(time.Hour, "", "")
		},
		"cancelling an unwanted template does not count as a failure": func(_ *testing.T, r *poolRig) {
			r.endless = true
			r.after(time.Minute, "a", "")
			r.endless = false
			r.after(templateInterval, "a", "a")
		},
		"wanted templates do not evict each other": func(t *testing.T, r *poolRig) {
			r.after(time.Minute, "base a b c", "base a b")
			r.after(time.Hour, "d c b a base", "base a b")
			if r.tries != 3 {
				t.Errorf("%d were made", r.tries)
			}
		},
		"an unwanted template is evicted for a wanted one": func(_ *testing.T, r *poolRig) {
			r.after(time.Minute, "base a b", "base a b")
			r.after(time.Minute, "a b c", "a b c")
		},
		"templates that only running VMs use count towards the limit": func(_ *testing.T, r *poolRig) {
			r.used = map[string]uint64{"of an earlier formd": 1 << 30}
			r.after(time.Minute, "base a b", "base a")
			r.used = map[string]uint64{"a": 1 << 30}
			r.after(time.Minute, "base a b", "base a b")
		},
		"unused templates are dropped while the host is short of memory": func(_ *testing.T, r *poolRig) {
			r.after(time.Minute, "base a", "base a")
			r.used, r.available = map[string]uint64{"a": 1 << 30}, 100<<20
			r.after(time.Minute, "base a", "a")
			r.available = 8 << 30
			r.after(time.Minute, "base a", "base a")
		},
		"a failing template is retried with backoff": func(t *testing.T, r *poolRig) {
			r.failure = errors.New("no QEMU")
			r.after(time.Hour, "a", "")
			if r.tries != 6 {
				t.Errorf("%d attempts in an hour, want 6", r.tries)
			}
			r.failure = nil
			r.after(time.Hour, "a", "a")
		},
		"a broken template is rebuilt, and open handles stay valid": func(t *testing.T, r *poolRig) {
			r.after(time.Minute, "base a", "base a")
			taken, err := r.openFirst(recipesNamed("b a base"))
			if err != nil || taken.id != "a" {
				t.Fatalf("took %+v, %v", taken, err)
			}
			r.dropBroken("a")
			r.after(templateRetry/2, "base a", "base")
			r.after(templateRetry, "base a", "base a")
			if err := taken.close(); err != nil {
				t.Error(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := &poolRig{t: t, available: 8 << 30}
				r.templatePool = newTemplatePool(testLogger(t), r)
				defer r.close()
				test(t, r)
			})
		})
	}
}

func TestWhichVMsShareATemplate(t *testing.T) {
	dir := t.TempDir()
	file := func(name, text string) string {
		path := filepath.Join(dir, name)
		must(t, os.WriteFile(path, []byte(text), 0o700))
		return path
	}
	q := &qemuHypervisor{cfg: Config{QEMU: file("qemu", ""), GuestBinary: file("agent", "")}}
	first := VM{ID: "a-0", OwnerKey: "ann", VCPU: 1, MemoryBytes: 512 << 20, Kernel: file("kernel", ""), Initrd: file("initrd", ""), Lowers: []string{file("root", "")}}
	for _, c := range []struct {
		other  string
		change func(*VM)
		shared string
	}{
		{"replica", func(vm *VM) { vm.ID, vm.Guest.Slot, vm.Fenced = "a-1", 1, true }, "[pack base]"},
		{"disk", func(vm *VM) { vm.DiskBytes = 1 << 30 }, "[pack base]"},
		{"number of disks", func(vm *VM) { vm.VolumeBytes = 1 << 30 }, "[base]"},
		{"environment", func(vm *VM) { vm.Guest.Env = []guestwire.EnvVar{{Key: "A", Value: "b"}} }, "[pack base]"},
		{"layer", func(vm *VM) { vm.Lowers = []string{file("app", ""), vm.Lowers[0]} }, "[base]"},
		{"content of a layer", func(*VM) { file("root", "repaired") }, "[base]"},
		{"owner", func(vm *VM) { vm.OwnerKey = "bo" }, "[]"},
		{"memory", func(vm *VM) { vm.MemoryBytes *= 2 }, "[]"},
		{"number of processors", func(vm *VM) { vm.VCPU++ }, "[]"},
		{"kernel", func(vm *VM) { vm.Kernel = file("kernel2", "") }, "[]"},
		{"QEMU", func(*VM) { file("qemu", "upgraded") }, "[]"},
		{"agent", func(*VM) { file("agent", "upgraded") }, "[]"},
	} {
		second := first
		before, err1 := q.templateRecipes(first, "tcg")
		c.change(&second)
		after, err2 := q.templateRecipes(second, "tcg")
		var shared []Template
		for i := range after {
			if before[i].key == after[i].key {
				shared = append(shared, after[i].of)
			}
		}
		if err := errors.Join(err1, err2); err != nil || fmt.Sprint(shared) != c.shared {
			t.Errorf("VMs that differ in %s share the templates %v, want %s; %v", c.other, shared, c.shared, err)
		}
	}
	for setting, want := range map[[2]string]int{{"auto", "tcg"}: 2, {"auto", "kvm"}: 0, {"on", "kvm"}: 2, {"off", "tcg"}: 0} {
		q.cfg.Templates = setting[0]
		if got, err := q.templateRecipes(first, setting[1]); err != nil || len(got) != want {
			t.Errorf("%v: %d templates, want %d; %v", setting, len(got), want, err)
		}
	}
}
