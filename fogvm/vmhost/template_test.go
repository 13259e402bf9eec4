package vmhost

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/templates"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/store/run"
)

// makeTemplateNow gives the Manager a template for a VM without the pool's delay.
func (x *managed) makeTemplateNow(t *testing.T, vm vmspec.VM, of vmspec.Template) *templates.Template {
	t.Helper()
	q := x.hyp.(*qemuHypervisor)
	accel, _ := q.accelerator()
	recipes, err := q.templateRecipes(vm, accel)
	if err != nil {
		t.Fatal(err)
	}
	recipe := recipes[slices.IndexFunc(recipes, func(r templates.Recipe) bool { return r.Of == of })]
	made, err := q.MakeTemplate(t.Context(), recipe)
	must(t, err)
	q.templates.Put(recipe, made)
	return made
}

func TestVMsStartFromATemplate(t *testing.T) {
	r := qemuRig(t)
	r.cfg.Templates, r.vm.VCPU = "on", 1
	r.vm.Lowers = slices.Insert(r.vm.Lowers, len(r.vm.Lowers)-1, filepath.Join(filepath.Dir(r.vm.Kernel), "modules.sqfs"))
	r.vm.Guest.Instance = strings.Repeat("a", 32)
	r.vm.Guest.Mesh = &guestwire.MeshConfig{Network: "test", Owner: stmt.Key{1}, Node: stmt.Key{2}}
	r.vm.VolumeBytes, r.vm.Guest.Volumes = vmspec.MinDisk, []run.Volume{{Path: "/data", Bytes: vmspec.MinDisk}}
	m := r.manage(t)
	m.makeTemplateNow(t, r.vm, vmspec.BaseTemplate)
	m.makeTemplateNow(t, r.vm, vmspec.PackTemplate)
	m.SetStandbyVMs([]vmspec.VM{r.vm})
	t.Parallel() // only now: a pack's template gets a tenth of the CPU time of the other tests' VMs
	named := func(id string) vmspec.VM {
		vm := r.vm
		vm.ID = id
		return vm
	}
	seen := map[string]string{}
	// up waits for a VM, and checks that it has the current time and its own identity.
	up := func(t *testing.T, id string, from vmspec.Template) vmspec.Status {
		t.Helper()
		s := m.await(t, r, id, "ready on the mesh", func(s vmspec.Status) bool { return ready(s) && s.MeshKey != "" })
		if s.Template != from {
			t.Errorf("%s started from %q, want %q", id, s.Template, from)
		}
		checkMemoryIsNotMerged(t, s)
		serials := m.shellIn(t, id, "cd /sys/block; cat vda/serial vda/size vdb/serial vdb/size vd[ab]/queue/write_cache")
		if want := fmt.Sprintf("%s%d\n%s%d\nwrite back\nwrite back", guestwire.DiskSerial, r.vm.DiskBytes/512, guestwire.VolumesSerial, vmspec.MinDisk/512); serials != want {
			t.Errorf("%s: its first disks are %q, want %q", id, serials, want)
		}
		before := time.Now().Unix()
		said := strings.Split(m.shellIn(t, id, "date +%s; cat /proc/sys/kernel/random/boot_id /etc/machine-id; od -N16 -An -tx1 /dev/urandom"), "\n")
		if now, err := strconv.ParseInt(said[0], 10, 64); err != nil || now < before-5 || now > time.Now().Unix()+5 {
			t.Errorf("%s: the guest's clock shows %s, the host's %d", id, said[0], before)
		}
		for _, value := range append(said[1:], s.SSHHostKey, s.MeshKey) {
			if other := seen[value]; other != "" {
				t.Errorf("%s and %s share the value %q, which must be unique", id, other, value)
			}
			seen[value] = id
		}
		return s
	}

	t.Run("clones differ, and a reboot keeps the disk", func(t *testing.T) {
		m.sync(t, named("a-0"), named("b-0"))
		first := up(t, "a-0", vmspec.PackTemplate)
		up(t, "b-0", vmspec.PackTemplate)
		// The template has read the pack's version of that file.
		m.shellIn(t, "a-0", "echo mine >/etc/debian_version")
		if got := m.shellIn(t, "b-0", "cat /etc/debian_version"); got == "mine" {
			t.Error("one clone read a file that another clone wrote")
		}
		inst, err := m.findRunning("a-0")
		if err == nil {
			err = inst.call(t.Context(), shimwire.Request{Op: shimwire.OpReboot})
		}
		if err != nil {
			t.Fatal(err)
		}
		s := m.await(t, r, "a-0", "back", func(s vmspec.Status) bool { return ready(s) && s.StartedAt.After(first.StartedAt) })
		if got := m.shellIn(t, "a-0", "cat /etc/debian_version"); got != "mine" || s.Template != vmspec.PackTemplate || s.SSHHostKey != first.SSHHostKey {
			t.Errorf("after a reboot the file contains %q, status %+v; want the same file, template and host key", got, s)
		}
		if id := m.shellIn(t, "a-0", "cat /proc/sys/kernel/random/boot_id"); seen[id] != "" {
			t.Errorf("the rebooted VM reuses a boot ID of %s", seen[id])
		}
		if used, err := m.hyp.(*qemuHypervisor).TemplatesInUse(); err != nil || len(used) != 1 {
			t.Errorf("in use: %v, %v", used, err)
		}
	})
	t.Run("a leased VM waits for its lease", func(t *testing.T) {
		vm := named("leased-0")
		vm.Leased = true
		m.sync(t, vm)
		if s := m.await(t, r, vm.ID, "paused", func(s vmspec.Status) bool { return s.Reason == shimwire.PausedReason }); !s.AgentAt.IsZero() {
			t.Errorf("the leased VM ran without a lease: %+v", s)
		}
		if err := m.RunUntil(t.Context(), vm.ID, boottime.Now()+time.Hour); err != nil {
			t.Fatal(err)
		}
		up(t, vm.ID, vmspec.PackTemplate)
	})
	t.Run("a systemd VM uses the base template", func(t *testing.T) {
		vm := named("systemd-0")
		vm.Guest.Init = guestwire.InitSystemd
		m.sync(t, vm)
		up(t, vm.ID, vmspec.BaseTemplate)
		if got := m.shellIn(t, vm.ID, "cat /proc/1/comm"); got != "systemd" {
			t.Errorf("process 1 is %s", got)
		}
	})
}

// A guest is charged twice for the memory that it is the first to touch: see template.
func TestAGuestFromATemplateUsesAllItsMemory(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	r := qemuRig(t)
	r.cfg.Templates, r.vm.VCPU, r.vm.MemoryBytes, r.vm.Guest.Entrypoint, r.vm.Guest.Expose = "on", 1, 1<<30, nil, nil
	m := r.manage(t)
	made := m.makeTemplateNow(t, r.vm, vmspec.BaseTemplate)
	if _, err := made.Memory.WriteAt([]byte{1}, 0); err == nil {
		t.Error("the template's memory file is writable")
	}
	m.sync(t, r.vm)
	if s := m.await(t, r, "web-0", "ready", ready); s.Template != vmspec.BaseTemplate {
		t.Fatalf("%+v", s)
	}
	m.shellIn(t, "web-0", "dd if=/dev/zero of=/dev/null bs=850M count=1")
}

func TestVMBootsWhenItsTemplateFails(t *testing.T) {
	t.Parallel()
	r := qemuRig(t)
	r.cfg.Templates, r.vm.VCPU, r.vm.Guest.Entrypoint, r.vm.Guest.Expose = "on", 1, nil, nil
	m := r.manage(t)
	made := m.makeTemplateNow(t, r.vm, vmspec.BaseTemplate)
	nonsense, err := os.Open(r.vm.Initrd)
	if err != nil {
		t.Fatal(err)
	}
	defer made.Devices.Close()
	made.Devices = nonsense
	m.sync(t, r.vm)
	s := m.await(t, r, "web-0", "ready", func(s vmspec.Status) bool { return ready(s) || s.Phase == vmspec.Failed })
	if !ready(s) || s.Template != "" || s.Launches != 1 {
		t.Errorf("%+v", s)
	}
	if from, err := m.TemplateFor(r.vm); from == vmspec.BaseTemplate || err != nil {
		t.Errorf("the next VM would start from %q, want the broken template dropped: %v", from, err)
	}
}

func TestAFailedTemplateLeavesNoMemoryBehind(t *testing.T) {
	q := &qemuHypervisor{cfg: Config{QEMU: "no-such-qemu"}}
	open := func() (count int) {
		for fd := range 4096 {
			if name, err := os.Readlink(fmt.Sprint("/proc/self/fd/", fd)); err == nil && strings.Contains(name, "memfd:template") {
				count++
			}
		}
		return count
	}
	before := open()
	if _, err := q.MakeTemplate(t.Context(), templates.Recipe{}); err == nil || open() > before {
		t.Errorf("makeTemplate returned %v, want an error; %d template files are open, %d were before", err, open(), before)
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
	first := vmspec.VM{ID: "a-0", OwnerKey: "ann", VCPU: 1, MemoryBytes: 512 << 20, Kernel: file("kernel", ""), Initrd: file("initrd", ""), Lowers: []string{file("root", "")}}
	for _, c := range []struct {
		other  string
		change func(*vmspec.VM)
		shared string
	}{
		{"replica", func(vm *vmspec.VM) { vm.ID, vm.Guest.Slot, vm.Leased = "a-1", 1, true }, "[pack base]"},
		{"disk", func(vm *vmspec.VM) { vm.DiskBytes = 1 << 30 }, "[pack base]"},
		{"number of disks", func(vm *vmspec.VM) { vm.VolumeBytes = 1 << 30 }, "[base]"},
		{"environment", func(vm *vmspec.VM) { vm.Guest.Env = []guestwire.EnvVar{{Key: "A", Value: "b"}} }, "[pack base]"},
		{"layer", func(vm *vmspec.VM) { vm.Lowers = []string{file("app", ""), vm.Lowers[0]} }, "[base]"},
		{"content of a layer", func(*vmspec.VM) { file("root", "repaired") }, "[base]"},
		{"owner", func(vm *vmspec.VM) { vm.OwnerKey = "bo" }, "[]"},
		{"memory", func(vm *vmspec.VM) { vm.MemoryBytes *= 2 }, "[]"},
		{"number of processors", func(vm *vmspec.VM) { vm.VCPU++ }, "[]"},
		{"kernel", func(vm *vmspec.VM) { vm.Kernel = file("kernel2", "") }, "[]"},
		{"QEMU", func(*vmspec.VM) { file("qemu", "upgraded") }, "[]"},
		{"agent", func(*vmspec.VM) { file("agent", "upgraded") }, "[]"},
	} {
		second := first
		before, err1 := q.templateRecipes(first, "tcg")
		c.change(&second)
		after, err2 := q.templateRecipes(second, "tcg")
		var shared []vmspec.Template
		for i := range after {
			if before[i].Key == after[i].Key {
				shared = append(shared, after[i].Of)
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
