package guest

import (
	"cmp"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// runPreload executes p, and returns the layers that it has mounted.
func runPreload(p guestwire.Preload) (layers layerMounts, err error) {
	found, err := waitForDisks("/sys", 0, time.Minute)
	if err == nil {
		err = removePlaceholders(found)
	}
	if err == nil {
		layers, err = mountLayers(found)
	}
	if err != nil {
		return layers, err
	}
	// The lowest layer is a whole system, of which a start needs little.
	base, system := layers.root, 1
	if layers.isImage() {
		base, system = layers.toolbox, min(2, len(layers.root)) // with the skeleton
	}
	return layers, errors.Join(
		preloadFrom(layers.root, p.Bytes, func(r *preloader) { r.readAll(p, layers.root[:len(layers.root)-system]) }),
		preloadFrom(base, 0, func(r *preloader) {
			for _, module := range p.Modules {
				r.loadModule(module)
			}
		}),
	)
}

// preloadFrom mounts the layers as one tree while read runs. The kernel caches files per layer, so
// they stay cached afterwards.
func preloadFrom(layers []string, bytes int64, read func(*preloader)) error {
	const merged = "/preload"
	if err := mountReadOnly(layers, merged); err != nil {
		return err
	}
	root, err := os.Open(merged)
	if err != nil {
		return err
	}
	read(newPreloader(root, bytes))
	return errors.Join(root.Close(), unix.Unmount(merged, 0))
}

// preloader reads files of a root into the page cache. It skips a file that it cannot read or load:
// if the guest needs that file, it gets the same error later and reports it then.
type preloader struct {
	root *os.File
	left int64           // bytes that may still be read
	seen map[string]bool // by path in the root: whether the file was read
}

func newPreloader(root *os.File, bytes int64) *preloader {
	return &preloader{root: root, left: bytes, seen: map[string]bool{}}
}

var (
	triplet     = map[string]string{"amd64": "x86_64-linux-gnu", "arm64": "aarch64-linux-gnu"}[runtime.GOARCH]
	libraryPath = []string{"/lib/" + triplet, "/usr/lib/" + triplet, "/usr/lib/" + triplet + "/systemd", "/usr/local/lib", "/usr/lib", "/lib"}
	// skippedFolders contain nothing that a start needs.
	skippedFolders = []string{"/usr/share/doc", "/usr/share/man", "/usr/share/info", "/usr/share/locale", "/usr/include",
		"/usr/lib/modules", "/lib/modules", "/var/lib/dpkg", "/var/lib/apt", "/var/cache", "/var/log"}
)

// entryCost is the approximate memory in bytes for a cached file or folder, without its content.
const entryCost = 4 << 10

// readAll reads the programs and folders of p, and then the files of the layers.
func (r *preloader) readAll(p guestwire.Preload, layers []string) {
	for _, name := range p.Programs {
		r.readProgram(name, filepath.SplitList(cmp.Or(p.Path, login.DefaultPath)))
	}
	for _, folder := range p.Folders {
		r.readFolder(r.root.Name(), folder)
	}
	for _, layer := range layers {
		r.readFolder(layer, "/")
	}
}

// openFile opens a regular file, and resolves links inside the root.
func (r *preloader) openFile(name string) (f *os.File, size int64, ok bool) {
	fd, err := unix.Openat2(int(r.root.Fd()), name, &unix.OpenHow{Flags: unix.O_RDONLY | unix.O_NONBLOCK | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
	if err != nil {
		return nil, 0, false
	}
	f = os.NewFile(uintptr(fd), name)
	info, err := f.Stat()
	if err != nil || !info.Mode().IsRegular() {
		f.Close()
		return nil, 0, false
	}
	return f, info.Size(), true
}

// readFile reads a file once, if it fits the budget. It reports whether this call read the file.
func (r *preloader) readFile(name string) bool {
	if _, tried := r.seen[name]; tried {
		return false
	}
	r.seen[name] = false
	f, size, ok := r.openFile(name)
	if !ok {
		return false
	}
	defer f.Close()
	if size > r.left {
		return false
	}
	r.left -= size
	_, err := io.CopyN(io.Discard, f, size)
	r.seen[name] = err == nil
	return err == nil
}

// readProgram reads a program or library from the first folder that has it, and then its libraries.
func (r *preloader) readProgram(name string, folders []string) {
	if path.IsAbs(name) {
		folders = []string{"/"}
	}
	for _, folder := range folders {
		at := path.Join(folder, name)
		if r.readFile(at) {
			for _, library := range r.importedLibraries(at) {
				r.readProgram(library, libraryPath)
			}
		}
		if r.seen[at] {
			return
		}
	}
}

func (r *preloader) importedLibraries(name string) []string {
	f, _, ok := r.openFile(name)
	if !ok {
		return nil
	}
	defer f.Close()
	program, err := elf.NewFile(f)
	if err != nil {
		return nil // a script
	}
	libraries, _ := program.ImportedLibraries() // none if the file is damaged
	return libraries
}

// readFolder reads from the root each file that tree has below folder.
func (r *preloader) readFolder(tree, folder string) {
	entries, err := os.ReadDir(filepath.Join(tree, folder))
	if err != nil {
		return
	}
	for _, e := range entries {
		if r.left -= entryCost; r.left < 0 {
			return
		}
		switch name := path.Join(folder, e.Name()); {
		case e.IsDir() && !slices.Contains(skippedFolders, name):
			r.readFolder(tree, name)
		case e.Type().IsRegular():
			r.readFile(name)
		}
	}
}

// LoadModules loads kernel modules from the system at root. Otherwise the kernel calls modprobe,
// which is slower. A failure shows when a module is used.
func LoadModules(root string, names ...string) {
	if base, err := os.Open(root); err == nil {
		for _, name := range names {
			newPreloader(base, 0).loadModule(name)
		}
		base.Close()
	}
}

// loadModule loads a kernel module of the root, with its dependencies.
func (r *preloader) loadModule(name string) {
	folder := path.Join("/lib/modules", kernelRelease())
	list, _, ok := r.openFile(path.Join(folder, "modules.dep"))
	if !ok {
		return
	}
	defer list.Close()
	dependencies, err := io.ReadAll(io.LimitReader(list, 4<<20))
	if err != nil {
		return
	}
	for _, file := range moduleLoadOrder(string(dependencies), name) {
		if _, err := os.Stat("/sys/module/" + strings.TrimSuffix(path.Base(file), ".ko") + "/initstate"); err == nil {
			continue // the kernel would read it and check its signature again
		}
		f, _, ok := r.openFile(path.Join(folder, file))
		if !ok {
			return
		}
		err := unix.FinitModule(int(f.Fd()), "", 0)
		f.Close()
		if err != nil && !errors.Is(err, fs.ErrExist) {
			return
		}
	}
}

// removePlaceholders unplugs the empty disks that stand in for the writable ones. They reserve the
// first device names, so that /dev/vda is the same disk as after a normal boot.
func removePlaceholders(found map[string]string) error {
	for _, serial := range []string{guestwire.DiskSerial, guestwire.VolumesSerial} {
		if device := found[serial]; device != "" {
			if err := os.WriteFile("/sys/block/"+path.Base(device)+"/device/../remove", []byte("1"), 0o200); err != nil {
				return fmt.Errorf("remove the placeholder %s: %w", device, err)
			}
		}
	}
	return nil
}

// moduleLoadOrder returns the files that a module needs, in load order, from the text of modules.dep.
func moduleLoadOrder(dependencies, module string) []string {
	for line := range strings.Lines(dependencies) {
		if file, needs, _ := strings.Cut(line, ":"); path.Base(file) == module+".ko" {
			files := strings.Fields(needs)
			slices.Reverse(files)
			return append(files, file)
		}
	}
	return nil
}
