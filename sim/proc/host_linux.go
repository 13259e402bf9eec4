package proc

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
)

// Where a run keeps its files.
const (
	base       = "/run/formsim"
	namespaces = "/run/netns"
	// runEnvVar is set to the run's ID in every process of a run.
	runEnvVar = "FORMATION_SIM"
)

// host is the resources of one run on this computer. Each has the run's ID in its name, or lies
// below its folder.
type host struct {
	id   string // formsim-BOOT-PID-START: identifies the owning process forever
	dir  string
	wire *wire // connects the nodes; nil: a kernel bridge does
}

var runIDPattern = regexp.MustCompile(`^formsim-([0-9a-f]{8})-(\d+)-(\d+)`)

func hostOfProcess(pid int) (*host, error) {
	start, err := startOf(pid)
	if err != nil {
		return nil, err
	}
	boot, err := bootID()
	if err != nil {
		return nil, err
	}
	return hostOf(fmt.Sprintf("formsim-%s-%d-%s", boot, pid, start)), nil
}

func hostOf(id string) *host { return &host{id: id, dir: filepath.Join(base, id)} }

// bootID returns the first characters of the kernel's boot ID.
func bootID() (string, error) {
	raw, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", err
	}
	return string(raw[:min(len(raw), 8)]), nil
}

// startOf returns when a process started, in ticks since boot. That tells it from a later process
// with the same PID.
func startOf(pid int) (string, error) {
	process, err := procfs.NewProc(pid)
	if err != nil {
		return "", err
	}
	stat, err := process.Stat()
	return strconv.FormatUint(stat.Starttime, 10), err
}

func isAbandoned(id string) (bool, error) {
	m := runIDPattern.FindStringSubmatch(id)
	if m == nil {
		return false, nil
	}
	boot, err := bootID()
	if err != nil {
		return false, err
	}
	pid, err := strconv.Atoi(m[2])
	if err != nil || m[1] != boot {
		return true, nil
	}
	start, err := startOf(pid)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ESRCH) {
		return true, nil
	}
	return start != m[3], err
}

// sweepAbandoned removes the resources of runs whose process is gone, and returns their IDs.
func sweepAbandoned(ctx context.Context) (swept []string, err error) {
	seen := map[string]bool{}
	for _, dir := range []string{base, namespaces} {
		entries, rerr := os.ReadDir(dir)
		if rerr != nil && !errors.Is(rerr, fs.ErrNotExist) {
			return swept, rerr
		}
		for _, e := range entries {
			id := runIDPattern.FindString(e.Name())
			if id == "" || seen[id] {
				continue
			}
			seen[id] = true
			is, aerr := isAbandoned(id)
			if aerr != nil || !is {
				err = errors.Join(err, aerr)
				continue
			}
			swept = append(swept, id)
			err = errors.Join(err, hostOf(id).removeAll(ctx))
		}
	}
	return swept, err
}

// namespaceOf returns the network namespace of node n, or that of the bridge for -1.
func (h *host) namespaceOf(n int) string {
	if n < 0 {
		return h.id + "-switch"
	}
	return fmt.Sprintf("%s-%d", h.id, n)
}

func (h *host) path(parts ...string) string {
	return filepath.Join(append([]string{h.dir}, parts...)...)
}

// createNodes creates the nodes, each with a file system. It connects them by
// a bridge or, if l is not nil, by a wire.
func (h *host) createNodes(ctx context.Context, nodes int, disk diskConfig, l *linkConfig) error {
	if err := os.MkdirAll(base, 0o700); err != nil {
		return err
	}
	if err := os.Mkdir(h.dir, 0o700); err != nil {
		return err
	}
	connect := h.connectByBridge
	if l != nil {
		connect = func(ctx context.Context, nodes int) error { return h.connectByWire(ctx, nodes, l) }
	}
	if err := connect(ctx, nodes); err != nil {
		return err
	}
	for n := range nodes {
		if err := h.createDisk(ctx, n, disk); err != nil {
			return err
		}
	}
	return nil
}

func ipInNamespace(ns string, args ...string) []string {
	return append([]string{"ip", "-n", ns}, args...)
}

// addNamespace creates the network namespace of a node. attach creates its interface.
func (h *host) addNamespace(ctx context.Context, n int, attach func(ns string) error) error {
	ns := h.namespaceOf(n)
	if err := runCommands(ctx, []string{"ip", "netns", "add", ns}, ipInNamespace(ns, "link", "set", "lo", "up")); err != nil {
		return err
	}
	if err := attach(ns); err != nil {
		return err
	}
	return runCommands(ctx, ipInNamespace(ns, "address", "add", nodeAddress(n).String()+"/24", "dev", "eth0"), ipInNamespace(ns, "link", "set", "eth0", "up"))
}

func (h *host) connectByBridge(ctx context.Context, nodes int) error {
	sw := h.namespaceOf(-1)
	if err := runCommands(ctx,
		[]string{"ip", "netns", "add", sw},
		ipInNamespace(sw, "link", "add", "switch", "type", "bridge"),
		ipInNamespace(sw, "link", "set", "switch", "up"),
	); err != nil {
		return err
	}
	for n := range nodes {
		port := fmt.Sprint("port", n)
		if err := h.addNamespace(ctx, n, func(ns string) error {
			return runCommands(ctx,
				ipInNamespace(sw, "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", ns),
				ipInNamespace(sw, "link", "set", port, "master", "switch", "up"))
		}); err != nil {
			return err
		}
	}
	return nil
}

func (h *host) connectByWire(ctx context.Context, nodes int, l *linkConfig) error {
	var ends []io.ReadWriteCloser
	for n := range nodes {
		if err := h.addNamespace(ctx, n, func(ns string) error {
			tap, err := openTap(ns)
			if err != nil {
				return err
			}
			ends = append(ends, tap)
			at := macAddress(n)
			return runCommand(ctx, "", ipInNamespace(ns, "link", "set", "eth0", "address", net.HardwareAddr(at[:]).String())...)
		}); err != nil {
			for _, e := range ends {
				err = errors.Join(err, e.Close())
			}
			return err
		}
	}
	h.wire = newWire(l, ends)
	return nil
}

func runCommands(ctx context.Context, all ...[]string) error {
	for _, args := range all {
		if err := runCommand(ctx, "", args...); err != nil {
			return err
		}
	}
	return nil
}

func runCommand(ctx context.Context, stdin string, args ...string) error {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Stdin = strings.NewReader(stdin)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(out))
	}
	return nil
}

// runProcesses returns the processes of the run: those with its runEnvVar, and those in its
// namespaces. VMs have no environment.
func (h *host) runProcesses() (pids []int, err error) {
	names, err := h.listNamespaces()
	if err != nil {
		return nil, err
	}
	in := inNamespaces(names...)
	want := []byte("\x00" + runEnvVar + "=" + h.id + "\x00")
	return findProcesses(func(pid string) bool {
		env, err := os.ReadFile(filepath.Join("/proc", pid, "environ"))
		return err == nil && bytes.Contains(slices.Concat([]byte{0}, env, []byte{0}), want) || in(pid)
	})
}

func (h *host) nodeProcesses(n int) ([]int, error) {
	return findProcesses(inNamespaces(h.namespaceOf(n)))
}

// findProcesses returns the other processes that pass a filter. It skips those that end meanwhile.
func findProcesses(is func(pid string) bool) (pids []int, err error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil && pid != os.Getpid() && is(e.Name()) {
			pids = append(pids, pid)
		}
	}
	return pids, nil
}

// inNamespaces returns a filter for the processes in these network namespaces.
func inNamespaces(names ...string) func(pid string) bool {
	var spaces []fs.FileInfo
	for _, name := range names {
		if i, err := os.Stat(filepath.Join(namespaces, name)); err == nil { // otherwise it has no processes
			spaces = append(spaces, i)
		}
	}
	return func(pid string) bool {
		own, err := os.Stat(filepath.Join("/proc", pid, "ns", "net"))
		return err == nil && slices.ContainsFunc(spaces, func(i fs.FileInfo) bool { return os.SameFile(i, own) })
	}
}

// listMounts returns the mounts below the run's folder, newest first.
func (h *host) listMounts() (at []string, err error) {
	raw, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(string(raw)) {
		if f := strings.Fields(line); len(f) > 1 && strings.HasPrefix(f[1], h.dir+"/") {
			at = append(at, f[1])
		}
	}
	slices.Reverse(at)
	return at, nil
}

func (h *host) listNamespaces() (names []string, err error) {
	entries, err := os.ReadDir(namespaces)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), h.id+"-") {
			names = append(names, e.Name())
		}
	}
	return names, err
}

func (h *host) listSockets() (at []string, err error) {
	err = filepath.WalkDir(h.dir, func(path string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err == nil && d.Type()&fs.ModeSocket != 0 {
			at = append(at, path)
		}
		return err
	})
	return at, err
}

func (h *host) listLeftovers() (what []string, err error) {
	pids, e1 := h.runProcesses()
	mounts, e2 := h.listMounts()
	spaces, e3 := h.listNamespaces()
	for _, p := range pids {
		what = append(what, fmt.Sprintf("process %d (%s)", p, commandOf(p)))
	}
	for _, m := range mounts {
		what = append(what, "mount "+m)
	}
	for _, s := range spaces {
		what = append(what, "network namespace "+s)
	}
	if _, err := os.Lstat(h.dir); err == nil {
		what = append(what, "folder "+h.dir)
	}
	return what, errors.Join(e1, e2, e3)
}

func commandOf(pid int) string {
	raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	if err != nil {
		return err.Error()
	}
	return string(bytes.ReplaceAll(bytes.TrimRight(raw, "\x00"), []byte{0}, []byte{' '}))
}

const killLimit = 10 * time.Second

// thawDisks lets the processes that wait for a hung disk be killed.
func (h *host) thawDisks() error {
	mounts, err := h.listMounts()
	for _, at := range mounts {
		err = errors.Join(err, thawDisk(at))
	}
	return err
}

func (h *host) removeAll(ctx context.Context) error {
	if err := h.thawDisks(); err != nil {
		return err
	}
	if err := h.killThose(h.runProcesses); err != nil {
		return err
	}
	if h.wire != nil {
		if err := h.wire.close(); err != nil {
			return err
		}
		h.wire = nil
	}
	mounts, err := h.listMounts()
	if err != nil {
		return err
	}
	for _, at := range mounts {
		if err := unmount(at); err != nil {
			return err
		}
	}
	spaces, err := h.listNamespaces()
	if err != nil {
		return err
	}
	for _, ns := range spaces {
		if err := runCommand(ctx, "", "ip", "netns", "del", ns); err != nil {
			return err
		}
	}
	return os.RemoveAll(h.dir)
}

func (h *host) killThose(which func() ([]int, error)) error {
	for until := time.Now().Add(killLimit); ; {
		pids, err := which()
		if err != nil || len(pids) == 0 {
			return err
		}
		for _, pid := range pids {
			if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
				return fmt.Errorf("kill %d: %w", pid, err)
			}
		}
		if time.Now().After(until) {
			return fmt.Errorf("%d processes of %s are still running", len(pids), h.id)
		}
		time.Sleep(20 * time.Millisecond) // polling interval
	}
}
