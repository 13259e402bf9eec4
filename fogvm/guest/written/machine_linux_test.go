package written

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
)

func TestMain(m *testing.M) {
	memoryMaps = "/proc/self/maps"
	os.Exit(m.Run())
}

// failer is what testing.TB and rapid.T have in common.
type failer interface {
	Helper()
	Fatalf(format string, args ...any)
	Cleanup(func())
}

func check(t failer, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("%v", err)
	}
}

// needMounts gives the test's goroutine a mount namespace, which ends with that goroutine. It returns an empty folder.
func needMounts(t testing.TB) string {
	if test, ok := t.(*testing.T); ok {
		test.Parallel() // each unmount waits for the kernel
	}
	dir, err := os.MkdirTemp("", "written") // a test's name may have a comma, which mount options cannot
	check(t, err)
	t.Cleanup(func() { check(t, os.Remove(dir)) })
	runtime.LockOSThread()
	if unix.Unshare(unix.CLONE_NEWNS) != nil || unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "") != nil {
		t.Skip("this test needs root, for a mount namespace")
	}
	return dir
}

// machine does with a disk what a guest does, with real overlays in memory.
type machine struct {
	t               failer
	dir, home, root string
	layers          int
	pack            Pack // the last one that Begin has accepted
	setup           Setup
	user            User
	disk            *Disk    // nil unless programs run
	hidden          []string // from the last Begin
	refits          int      // how often Begin has returned ErrFitAgain
}

func newMachine(t failer, dir string) *machine {
	m := &machine{t: t, dir: dir, home: dir + "/disk", root: dir + "/root", setup: Setup{RefusesConflicts: true, Root: dir + "/root"}}
	check(t, unix.Mount("tmpfs", dir, "tmpfs", 0, "nr_inodes=0"))
	t.Cleanup(func() { check(t, unix.Unmount(dir, unix.MNT_DETACH)) })
	for _, folder := range []string{m.root, m.home + "/" + UpperFolder, m.home + "/" + PackFolder, m.home + "/work", dir + "/empty"} {
		check(t, os.MkdirAll(folder, 0o755))
	}
	return m
}

// newLayer returns a layer whose files have the times that a build gives them.
func (m *machine) newLayer(fill func(folder string)) Layer {
	m.layers++
	l := Layer{ID: fmt.Sprint(m.layers), Folder: fmt.Sprintf("%s/layer%d", m.dir, m.layers)}
	check(m.t, os.Mkdir(l.Folder, 0o755))
	fill(l.Folder)
	at := unix.NsecToTimespec(packTime.UnixNano())
	check(m.t, tree(l.Folder).eachBelow("/", func(e *entry) error {
		if e.ModTime().Before(packTime) {
			return nil
		}
		return unix.UtimesNanoAt(unix.AT_FDCWD, e.file(), []unix.Timespec{at, at}, unix.AT_SYMLINK_NOFOLLOW)
	}))
	return l
}

func packOf(layers ...Layer) Pack {
	p := Pack{Layers: layers}
	p.Name = strings.Join(p.layerIDs(), "\n")
	return p
}

// build returns a pack of one layer.
func (m *machine) build(script string) Pack {
	return packOf(m.newLayer(func(folder string) { m.runIn(folder, script) }))
}

// shell has the commands "put FILE TEXT", and "db FILE TEXT" for a file of one page.
const shell = `set -e; umask 022
put() { case $1 in */*) [ -d "${1%/*}" ] || mkdir -p "${1%/*}";; esac; printf %s "$2" >"$1"; }
db() { put "$1" "$(printf %-512s "$2")"; }
`

func (m *machine) runIn(folder, script string) {
	m.t.Helper()
	if script == "" {
		return
	}
	cmd := exec.Command("sh", "-c", shell+script)
	cmd.Dir = folder
	if out, err := cmd.CombinedOutput(); err != nil {
		m.t.Fatalf("%s: %v: %s", script, err, out)
	}
}

// run is what the app does.
func (m *machine) run(script string) {
	m.t.Helper()
	m.runIn(m.root, script)
}

func lowersOf(p Pack) string {
	var folders []string
	for _, l := range p.Layers {
		folders = append(folders, l.Folder)
	}
	return strings.Join(folders, ":")
}

func (m *machine) mountPack(p Pack) {
	folders, err := ListPackFolders(m.home, p)
	check(m.t, err)
	check(m.t, unix.Mount("overlay", m.home+"/"+PackFolder, "overlay", unix.MS_RDONLY, "lowerdir="+strings.Join(folders, ":")+":"+m.dir+"/empty"))
}

// unmountPack detaches, like cutPower: another test's new process may have this one's files open for a moment.
func (m *machine) unmountPack() { check(m.t, unix.Unmount(m.home+"/"+PackFolder, unix.MNT_DETACH)) }

// mountRoot has the options of the guest's.
func (m *machine) mountRoot(p Pack) {
	check(m.t, unix.Mount("overlay", m.root, "overlay", 0, fmt.Sprintf(
		"lowerdir=%s,upperdir=%s/%s,workdir=%[2]s/work,redirect_dir=off,metacopy=off,index=off,xino=off", lowersOf(p), m.home, UpperFolder)))
}

// boot goes on until the programs may start. It returns the conflicts of a pack that Begin refuses.
func (m *machine) boot(p Pack) ConflictError {
	m.t.Helper()
	awaitTick(m.t)
	m.mountPack(p)
	_, err := Fit(m.home, p)
	check(m.t, err)
	m.mountRoot(p)
	m.disk, m.hidden, err = Begin(m.home, m.setup)
	if conflicts, ok := errors.AsType[ConflictError](err); ok {
		m.cutPower()
		return conflicts
	} else if errors.Is(err, ErrFitAgain) && m.refits < 10 {
		m.refits++
		m.cutPower()
		return m.boot(p)
	}
	check(m.t, err)
	check(m.t, m.disk.StartPrograms(m.user))
	m.pack = p
	return nil
}

func (m *machine) becomeReady() {
	check(m.t, m.disk.EndStartUp(time.Now()))
	awaitTick(m.t)
}

// start boots a pack that must be accepted, and runs the app's start-up.
func (m *machine) start(p Pack, script string) {
	m.t.Helper()
	if conflicts := m.boot(p); conflicts != nil {
		m.t.Fatalf("the pack is refused: %v", conflicts)
	}
	m.run(script)
	m.becomeReady()
}

func (m *machine) stop() {
	check(m.t, errors.Join(m.disk.EndStartUp(time.Now()), m.disk.Record(true)))
	m.cutPower()
}

func (m *machine) cutPower() {
	m.disk = nil
	check(m.t, unix.Unmount(m.root, unix.MNT_DETACH))
	m.unmountPack()
}

// interruptFit leaves the disk as a power cut would, after some of Fit's steps.
func (m *machine) interruptFit(p Pack, stepsTaken int) {
	m.mountPack(p)
	defer m.unmountPack()
	_, err := Fit(m.home, p)
	check(m.t, err)
	f, err := openFiles(m.home)
	check(m.t, err)
	if f.Next != nil {
		for i := range min(stepsTaken, len(f.Next.Steps)) {
			f.Next.Steps[i] = step{Action: hide, Name: "/absent"}
		}
		check(m.t, f.undoSteps(f.Next.Steps))
	}
}

// awaitTick waits until a write would give a file a later time than the present one.
func awaitTick(t failer) {
	for now := time.Now(); ; time.Sleep(time.Millisecond) {
		var coarse unix.Timespec
		check(t, unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, &coarse))
		if time.Unix(coarse.Unix()).After(now) {
			return
		}
	}
}

func (m *machine) level() codes.Written {
	level, err := m.disk.Level()
	check(m.t, err)
	return level
}

// askForConflicts asks the running guest, as ship does.
func (m *machine) askForConflicts(next Pack) []string {
	found, seen := map[string]bool{}, map[string]bool{}
	for _, l := range next.Layers {
		check(m.t, tree(l.Folder).eachBelow("/", func(e *entry) error {
			if e.IsDir() || seen[e.name] || isWithin(e.name, slices.Concat(m.setup.Ephemeral, m.setup.Mounted)) {
				return nil
			}
			seen[e.name] = true
			digest, err := e.digest()
			check(m.t, err)
			name, err := m.disk.FindConflict(guestwire.PackFile{Path: e.name, Size: e.Size(), Digest: digest})
			found[name] = true
			return err
		}))
	}
	delete(found, "")
	return slices.Sorted(maps.Keys(found))
}

// view is the content of each file, by its path without the first slash.
type view map[string]string

// view returns what the app sees.
func (m *machine) view() view {
	v := view{}
	check(m.t, tree(m.root).eachBelow("/", func(e *entry) (err error) {
		var text []byte
		switch {
		case e.Mode().IsRegular():
			text, err = os.ReadFile(e.file())
			v[e.name[1:]] = strings.TrimSpace(string(text))
		case e.Mode()&fs.ModeSymlink != 0:
			v[e.name[1:]], err = os.Readlink(e.file())
		}
		return err
	}))
	return v
}

// describe returns the view, and the owner and mode of each file and folder.
func (m *machine) describe() view {
	v := m.view()
	check(m.t, tree(m.root).eachBelow("/", func(e *entry) error {
		v[e.name[1:]] += fmt.Sprint(" ", e.access())
		return nil
	}))
	return v
}

func (m *machine) stat(name string) (fs.FileInfo, *syscall.Stat_t) {
	m.t.Helper()
	info, err := os.Lstat(filepath.Join(m.root, name))
	check(m.t, err)
	return info, info.Sys().(*syscall.Stat_t)
}

func (m *machine) wantView(want view) {
	m.t.Helper()
	if got := m.view(); !maps.Equal(got, want) {
		m.t.Fatalf("the app sees %q, want %q", got, want)
	}
}

func (m *machine) wantLevel(want codes.Written) {
	m.t.Helper()
	if got := m.level(); got != want {
		m.t.Fatalf("the disk has %q, want %q", got, want)
	}
}
