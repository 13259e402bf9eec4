package base

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/u-root/u-root/pkg/cpio"
)

// drivers are the modules that the guest loads before it mounts its root: the VM's bus, disk,
// network, control channel, entropy source and power button, and the root's file systems. Other
// modules are loaded on demand.
var drivers = []string{
	"virtio_ring", "virtio", "virtio_pci", "virtio_blk", "virtio_net",
	"virtio_console", "virtio_rng", "squashfs", "overlay", "button", "evdev",
}

// builtIn are options a guest relies on without loading anything.
var builtIn = []string{
	"CONFIG_EXT4_FS", "CONFIG_DEVTMPFS", "CONFIG_SQUASHFS_ZSTD", "CONFIG_SQUASHFS_XATTR",
	"CONFIG_UNIX", "CONFIG_INET", "CONFIG_IPV6", "CONFIG_CRYPTO_CRC32C", "CONFIG_ACPI", "CONFIG_SERIAL_8250_CONSOLE",
}

// checkConfig refuses a kernel that a guest could not boot with.
func checkConfig(file string) error {
	data, err := os.ReadFile(file)
	if err != nil {
		return fmt.Errorf("base: kernel configuration: %w", err)
	}
	lines := strings.Split(string(data), "\n")
	for _, option := range builtIn {
		if !slices.Contains(lines, option+"=y") {
			return fmt.Errorf("base: this kernel has no built-in %s", option)
		}
	}
	return nil
}

// moduleIndex is a kernel's modules.dep and modules.builtin. As in modprobe, "-" equals "_".
type moduleIndex struct {
	file    map[string]string   // name → path below the release's folder
	needs   map[string][]string // name → names, in no useful order
	builtin map[string]bool
}

func moduleName(file string) string {
	return strings.ReplaceAll(strings.TrimSuffix(path.Base(file), ".ko"), "-", "_")
}

// parseModules reads modules.dep ("path: dep dep") and modules.builtin (one path per line).
func parseModules(dep, builtin io.Reader) (*moduleIndex, error) {
	ix := &moduleIndex{file: map[string]string{}, needs: map[string][]string{}, builtin: map[string]bool{}}
	lines := bufio.NewScanner(dep)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		file, deps, ok := strings.Cut(lines.Text(), ":")
		if !ok || !strings.HasSuffix(file, ".ko") {
			return nil, fmt.Errorf("modules.dep: %q is not a plain module", lines.Text())
		}
		name := moduleName(file)
		ix.file[name] = file
		for _, d := range strings.Fields(deps) {
			ix.needs[name] = append(ix.needs[name], moduleName(d))
		}
	}
	if err := lines.Err(); err != nil {
		return nil, fmt.Errorf("modules.dep: %w", err)
	}
	lines = bufio.NewScanner(builtin)
	for lines.Scan() {
		ix.builtin[moduleName(lines.Text())] = true
	}
	if err := lines.Err(); err != nil {
		return nil, fmt.Errorf("modules.builtin: %w", err)
	}
	return ix, nil
}

// loadOrder returns the files of wanted and their dependencies, dependencies first. modules.dep
// lists all of a module's dependencies, but in no reliable order.
func (ix *moduleIndex) loadOrder(wanted []string) ([]string, error) {
	var order []string
	const visiting, done = 1, 2
	state := map[string]int{}
	var visit func(name string) error
	visit = func(name string) error {
		if ix.builtin[name] || state[name] == done {
			return nil
		}
		file, ok := ix.file[name]
		if !ok {
			return fmt.Errorf("the kernel has no module %s", name)
		}
		if state[name] == visiting {
			return fmt.Errorf("module %s needs itself", name)
		}
		state[name] = visiting
		for _, need := range ix.needs[name] {
			if err := visit(need); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
		state[name] = done
		order = append(order, file)
		return nil
	}
	for _, name := range wanted {
		if err := visit(name); err != nil {
			return nil, err
		}
	}
	return order, nil
}

// writeInitrd writes the newc archive that follows the agent's archive in an initramfs. It contains
// /lib/modules/NAME.ko, and /lib/modules/load with one absolute path per line, in load order. Its
// bytes depend only on the modules.
func writeInitrd(image, release string) error {
	ix, err := loadModuleIndex(release)
	if err != nil {
		return err
	}
	order, err := ix.loadOrder(drivers)
	if err != nil {
		return err
	}
	records, err := moduleRecords(release, order)
	if err != nil {
		return err
	}
	return writeCPIO(image, append(records, cpio.StaticFile("lib/modules/load", formatLoadList(order), 0o644)))
}

// loadModuleIndex reads the index in the folder of a kernel's release.
func loadModuleIndex(release string) (*moduleIndex, error) {
	dep, err := os.Open(filepath.Join(release, "modules.dep"))
	if err != nil {
		return nil, err
	}
	defer dep.Close()
	builtin, err := os.Open(filepath.Join(release, "modules.builtin"))
	if err != nil {
		return nil, err
	}
	defer builtin.Close()
	return parseModules(dep, builtin)
}

// writeCPIO writes a newc archive whose bytes depend only on the records' names, modes and content.
func writeCPIO(image string, records []cpio.Record) error {
	f, err := os.OpenFile(image, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	return cmp.Or(encodeCPIO(f, records), f.Close())
}

func encodeCPIO(to io.Writer, records []cpio.Record) error {
	for i := range records {
		records[i] = cpio.MakeReproducible(records[i])
		records[i].Ino = uint64(i + 1) // equal numbers would read as hard links
	}
	w := cpio.Newc.Writer(to)
	if err := cpio.WriteRecords(w, records); err != nil {
		return err
	}
	return cpio.WriteTrailer(w)
}

// moduleRecords returns /lib/modules with the given files of a release.
func moduleRecords(release string, files []string) ([]cpio.Record, error) {
	records := []cpio.Record{cpio.Directory("lib", 0o755), cpio.Directory("lib/modules", 0o755)}
	for _, file := range files {
		data, err := os.ReadFile(filepath.Join(release, file))
		if err != nil {
			return nil, err
		}
		records = append(records, cpio.StaticFile("lib/modules/"+path.Base(file), string(data), 0o644))
	}
	return records, nil
}

func formatLoadList(files []string) string {
	var list strings.Builder
	for _, file := range files {
		list.WriteString("/lib/modules/" + path.Base(file) + "\n")
	}
	return list.String()
}
