// Package cgroup limits the memory, CPU time and processes of a VM on its host, with cgroup v1 or v2. It is
// best effort: it reports each limit that it cannot set, and sets the others.
package cgroup

import (
	"cmp"
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
)

// Group confines one VM's QEMU and shim. It is best effort: see New.
type Group struct {
	// folders has one entry for cgroup v2, and one per controller for v1.
	folders []string
}

// Root is where Linux mounts the cgroups.
const Root = "/sys/fs/cgroup"

// qemuOverhead is the fixed part of the memory that QEMU may use beyond the guest's.
const qemuOverhead = 512 << 20

// shimOverhead is the memory that the shim may use: its own, the buffers of the guest's connections,
// and the writes that standbys have yet to get. The page cache of the disks needs no share, because
// the kernel reclaims it.
const shimOverhead = 256 << 20

// MemoryLimit is the memory above which the kernel reclaims, and then kills QEMU. With small pages,
// the host has an 8-byte entry for each 4 KiB of the guest in three tables: QEMU's page table, KVM's,
// and KVM's reverse map. The limit allows four, and a thread with its buffers for each vCPU.
func MemoryLimit(vm vmspec.VM) uint64 {
	const perVCPU = 8 << 20
	return vm.MemoryBytes + qemuOverhead + shimOverhead + vm.MemoryBytes/128 + uint64(vm.VCPU)*perVCPU
}

// ioWeight is half of the default. On a busy disk all VMs get equal shares, however many requests
// each one queues, and the host's services get more.
const ioWeight = "50"

// TranslationBuffer is the part of qemuOverhead for translated code. QEMU's default is up to 1 GiB.
const TranslationBuffer = 256 << 20

var requiredControllers = []string{"memory", "cpu", "pids"}

// Name is stable for a run directory, and differs between the nodes on one host.
func Name(dir string) string {
	h := fnv.New64a()
	h.Write([]byte(dir))
	return fmt.Sprintf("%016x", h.Sum64())
}

const cgroupPrefix = "formation-"

// New creates a VM's cgroup. The error lists the limits that could not be set; the returned
// cgroup is usable anyway.
func New(root, name string, vm vmspec.VM) (*Group, error) {
	limits := cgroupLimits(vm)
	c := &Group{}
	parents, err := cgroupParents(root)
	errs := []error{err}
	for controller, parent := range parents {
		if controller == "" {
			parent = unifiedParent(parent)
		}
		errs = append(errs, c.addFolder(filepath.Join(parent, cgroupPrefix+name), limits[controller]))
	}
	if parents[""] == "" {
		for _, controller := range requiredControllers {
			if parents[controller] == "" {
				errs = append(errs, fmt.Errorf("cgroup: no %s controller here", controller))
			}
		}
	}
	return c, errors.Join(errs...)
}

// unifiedParent returns a v2 cgroup whose children can have limits. It searches upwards from own,
// this process's cgroup: first for one that delegates the controllers, then for one where it can
// enable them. If there is none it returns own, and the VM has no limits.
//
// The result is usually above own, because a cgroup that contains processes cannot delegate. Moving
// the processes out would prevent a service manager from starting the next formd in own.
func unifiedParent(own string) string {
	for _, passes := range []func(string) bool{delegatesControllers, enableControllers} {
		for _, dir := range cgroupAncestors(own) {
			if mayMoveInto(dir) && passes(dir) {
				return dir
			}
		}
	}
	return own
}

// cgroupAncestors returns own and the cgroups above it, nearest first.
func cgroupAncestors(own string) (dirs []string) {
	for dir := own; own != "" && durable.CanStat(filepath.Join(dir, "cgroup.procs")); dir = filepath.Dir(dir) {
		dirs = append(dirs, dir)
	}
	return dirs
}

// mayMoveInto reports whether we may create cgroups in dir and move our processes into them.
func mayMoveInto(dir string) bool {
	return unix.Access(dir, unix.W_OK) == nil && unix.Access(filepath.Join(dir, "cgroup.procs"), unix.W_OK) == nil
}

const subtreeControl = "cgroup.subtree_control"

func delegatesControllers(dir string) bool {
	data, err := os.ReadFile(filepath.Join(dir, subtreeControl))
	passed := strings.Fields(string(data))
	return err == nil && !slices.ContainsFunc(requiredControllers, func(c string) bool { return !slices.Contains(passed, c) })
}

func enableControllers(dir string) bool {
	f, err := os.OpenFile(filepath.Join(dir, subtreeControl), os.O_WRONLY, 0)
	if err != nil {
		return false
	}
	_, err = f.WriteString("+" + strings.Join(requiredControllers, " +"))
	return errors.Join(err, f.Close()) == nil
}

// cgroupParents returns this process's cgroup folders, keyed as in cgroupLimits.
func cgroupParents(root string) (map[string]string, error) {
	self, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return nil, fmt.Errorf("cgroup: %w", err)
	}
	return parentsOf(root, string(self)), nil
}

func parentsOf(root, self string) map[string]string {
	known := cgroupLimits(vmspec.VM{})
	parents := map[string]string{}
	for line := range strings.SplitSeq(strings.TrimSpace(self), "\n") {
		parts := strings.SplitN(line, ":", 3)
		if len(parts) != 3 {
			continue
		}
		for controller := range strings.SplitSeq(parts[1], ",") {
			base := filepath.Join(root, controller, parts[2])
			if controller == "" && !durable.CanStat(filepath.Join(base, "cgroup.procs")) {
				// On a v1 host, v2 is mounted as "unified".
				base = filepath.Join(root, "unified", parts[2])
			}
			if _, ok := known[controller]; ok && durable.CanStat(filepath.Join(base, "cgroup.procs")) {
				parents[controller] = base
			}
		}
	}
	if len(parents) > 1 {
		delete(parents, "") // next to v1, v2 has no controllers
	}
	return parents
}

// Sweep removes the empty cgroups of VMs that were killed without any cleanup and whose run
// directories are gone. The kernel refuses to remove a cgroup in use. New cgroups are skipped,
// because they may still be waiting for their QEMU.
func Sweep(root string, now time.Time) error {
	parents, err := cgroupParents(root)
	errs := []error{err}
	for controller, parent := range parents {
		dirs := []string{parent}
		if controller == "" {
			dirs = cgroupAncestors(parent)
		}
		for _, dir := range dirs {
			found, err := filepath.Glob(filepath.Join(dir, cgroupPrefix+"*"))
			errs = append(errs, err)
			for _, folder := range found {
				errs = append(errs, sweepCgroup(folder, now))
			}
		}
	}
	return errors.Join(errs...)
}

func sweepCgroup(folder string, now time.Time) error {
	info, err := os.Stat(folder)
	if err != nil || now.Sub(info.ModTime()) < time.Minute {
		return nil
	}
	if err := os.Remove(folder); err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.EBUSY) {
		return err
	}
	return nil
}

// cgroupLimits returns the files to write, keyed by v1 controller or "" for v2. CPU time is limited
// to the vCPUs plus one for the shim and QEMU's own threads.
func cgroupLimits(vm vmspec.VM) map[string]map[string]string {
	const period = 100000 // µs
	memory := strconv.FormatUint(MemoryLimit(vm), 10)
	quota := strconv.Itoa((vm.VCPU + 1) * period)
	return map[string]map[string]string{
		"":       {"memory.max": memory, "cpu.max": quota + " " + strconv.Itoa(period), "pids.max": "1024"},
		"memory": {"memory.limit_in_bytes": memory},
		"cpu":    {"cpu.cfs_quota_us": quota},
		"pids":   {"pids.max": "1024"},
	}
}

func (c *Group) addFolder(folder string, files map[string]string) error {
	if err := os.Mkdir(folder, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("cgroup: %w", err)
	}
	c.folders = append(c.folders, folder)
	var errs []error
	for name, value := range files {
		path := filepath.Join(folder, name)
		if !durable.CanStat(path) {
			errs = append(errs, fmt.Errorf("cgroup limit: no %s: the controller is not delegated to %s", name, filepath.Dir(folder)))
			continue
		}
		if err := os.WriteFile(path, []byte(value), 0o644); err != nil {
			errs = append(errs, fmt.Errorf("cgroup limit: %w", err))
		}
	}
	// These exist only with cgroup v2, and with the io controller or swap.
	for name, value := range map[string]string{"io.weight": ioWeight, "io.bfq.weight": ioWeight, "memory.swap.max": files["memory.max"]} {
		if path := filepath.Join(folder, name); durable.CanStat(path) {
			errs = append(errs, os.WriteFile(path, []byte(value), 0o644))
		}
	}
	return errors.Join(errs...)
}

// LowerCPUWeight gives the cgroup a tenth of the usual CPU share.
func (c *Group) LowerCPUWeight() error {
	var errs []error
	for _, f := range c.folders {
		for name, value := range map[string]string{"cpu.weight": "10", "cpu.shares": "102"} { // v2, v1
			if path := filepath.Join(f, name); durable.CanStat(path) {
				errs = append(errs, os.WriteFile(path, []byte(value), 0o644))
			}
		}
	}
	return errors.Join(errs...)
}

// AddProcess moves a process into the cgroup.
func (c *Group) AddProcess(pid int) error {
	var errs []error
	for _, f := range c.folders {
		errs = append(errs, os.WriteFile(filepath.Join(f, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0o644))
	}
	return errors.Join(errs...)
}

// Remove deletes the cgroup. It retries, because an exiting process keeps the cgroup busy briefly.
func (c *Group) Remove() error {
	var errs []error
	for _, f := range c.folders {
		deadline := time.Now().Add(2 * time.Second)
		for {
			err := os.Remove(f)
			if err == nil || errors.Is(err, fs.ErrNotExist) {
				break
			}
			if time.Now().After(deadline) {
				errs = append(errs, fmt.Errorf("cgroup: %w", err))
				break
			}
			time.Sleep(5 * time.Millisecond)
		}
	}
	c.folders = nil
	return errors.Join(errs...)
}

// NameOf is Name for the VM in the run directory dir. It stays the same if that directory is renamed later.
func NameOf(s vmspec.Spec, dir string) string {
	if s.Arrival != nil {
		return Name(s.Arrival.Name)
	}
	return Name(cmp.Or(s.Beside, dir))
}
