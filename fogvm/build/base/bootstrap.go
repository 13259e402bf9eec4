package base

import (
	"bufio"
	"bytes"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

//go:embed setup.sh
var setupHook string

//go:embed customize.sh
var customizeHook string

// packages are installed in addition to minbase: sshd, iproute2 for the agent's network set-up,
// sudo for USER, TLS roots for apt and git, kmod to load modules on demand, ping for debugging, and
// systemd for INIT systemd. rsync is also lent to container images that lack it.
//
// udev, logind and D-Bus are installed only with packages that need them. A guest's hardware never
// changes, and scanning it takes longer than the rest of the boot.
const packages = "openssh-server,iproute2,sudo,ca-certificates,kmod,iputils-ping,rsync,systemd,systemd-sysv"

// mmdebstrapArgs returns the arguments that write the tree to stdout as a tar stream. The hooks are
// passed as text, because in unshare mode the caller's files may be unreadable.
func mmdebstrapArgs(o Options, root bool, keys string) []string {
	mode := "unshare"
	if root {
		mode = "root"
	}
	included := packages
	if o.Suite == suites["13"] { // protects files in /tmp, and lets users ping
		included += ",linux-sysctl-defaults"
	}
	args := []string{
		"--mode=" + mode, "--variant=minbase", "--format=tar", "--architectures=" + o.Arch,
		"--include=" + included,
		`--aptopt=Acquire::Languages "none"`,
		"--dpkgopt=path-exclude=/usr/share/doc/*",
		"--dpkgopt=path-include=/usr/share/doc/*/copyright",
		"--dpkgopt=path-exclude=/usr/share/man/*",
		"--dpkgopt=path-exclude=/usr/share/info/*",
		"--dpkgopt=path-exclude=/usr/share/locale/*",
		"--dpkgopt=path-exclude=/usr/lib/tmpfiles.d/x11.conf", // folders in /tmp, which is empty at each start
		"--setup-hook=" + setupHook,
		"--customize-hook=" + customizeHook,
		o.Suite, "-",
	}
	return append(args, aptSources(o, keys)...)
}

// runBootstrap runs mmdebstrap, splits its tree, and writes the root file system to rootfs as a
// squashfs image.
func runBootstrap(ctx context.Context, o Options, dir, rootfs string) (_ *sideTree, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	root := os.Geteuid() == 0
	keys, remove, err := writeKeys(dir, root)
	if err != nil {
		return nil, fmt.Errorf("base: %w", err)
	}
	defer func() { err = errors.Join(err, remove()) }()
	cmd := exec.CommandContext(ctx, "mmdebstrap", mmdebstrapArgs(o, root, keys)...)
	cmd.Env = append(os.Environ(), "LC_ALL=C", "ARCH="+o.Arch, "SUITE="+o.Suite,
		"SOURCE_DATE_EPOCH="+strconv.FormatInt(o.Epoch.Unix(), 10))
	if root {
		cmd.Env = append(cmd.Env, "TMPDIR="+dir)
	}
	cancelWithSIGTERM(cmd)
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	cmd.SysProcAttr = bootstrapAttr()
	if o.lock != nil {
		cmd.ExtraFiles = []*os.File{o.lock}
	}
	log := &tail{progress: func(line string) {
		// "I: installing essential packages...": the steps that take time.
		if step, ok := strings.CutPrefix(line, "I: "); ok && strings.HasSuffix(step, "...") && !strings.Contains(step, "/") {
			o.printProgress("%s", strings.TrimSuffix(step, "..."))
		}
	}}
	cmd.Stderr = log
	tree, err := cmd.StdoutPipe()
	if err != nil {
		return nil, fmt.Errorf("base: mmdebstrap: %w", err)
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("base: mmdebstrap: %w", err)
	}
	side, splitErr := squashRootfs(ctx, o.Epoch, tree, dir, rootfs)
	if splitErr != nil {
		cancel() // else mmdebstrap would block on a pipe nobody reads
	}
	err = cmd.Wait()
	switch {
	case splitErr != nil && (errors.Is(splitErr, errBadTree) || err == nil || ctx.Err() != nil && !log.hasError()):
		return nil, fmt.Errorf("base: %w", splitErr)
	case err != nil:
		return nil, fmt.Errorf("base: mmdebstrap: %w; its output:\n%s", err, log)
	}
	return side, nil
}

// cancelWithSIGTERM gives a command 30 s before SIGKILL to remove its mounts and files.
func cancelWithSIGTERM(cmd *exec.Cmd) {
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = 30 * time.Second
}

// tail keeps the last lines of a command's output for its error message.
type tail struct {
	progress func(line string) // may be nil
	partial  []byte
	lines    []string
}

const tailLines = 25

func (t *tail) Write(p []byte) (int, error) {
	t.partial = append(t.partial, p...)
	for {
		line, rest, found := bytes.Cut(t.partial, []byte("\n"))
		if !found {
			return len(p), nil
		}
		t.partial = rest
		// mmdebstrap quotes a hook that fails, which would push the cause out.
		if strings.Contains(setupHook+customizeHook, "\n"+string(line)+"\n") {
			continue
		}
		t.lines = append(t.lines, string(line))
		if len(t.lines) > tailLines {
			t.lines = t.lines[1:]
		}
		if t.progress != nil {
			t.progress(string(line))
		}
	}
}

func (t *tail) String() string {
	return strings.TrimRight(strings.Join(t.lines, "\n")+"\n"+string(t.partial), "\n")
}

func (t *tail) hasError() bool {
	return slices.ContainsFunc(t.lines, func(line string) bool { return strings.HasPrefix(line, "E: ") })
}

// maxRelease bounds how much of an InRelease file is read; its Date is in the
// first few hundred bytes.
const maxRelease = 64 << 10

// releaseDate asks the mirror when the suite was last published. The answer is not verified,
// because it is used only for file times.
func releaseDate(ctx context.Context, mirror, suite string) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	url := mirror + "/dists/" + suite + "/InRelease"
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return time.Time{}, fmt.Errorf("date of %s: %w", suite, err)
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return time.Time{}, fmt.Errorf("date of %s: %w", suite, err)
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return time.Time{}, fmt.Errorf("date of %s: %s: %s", suite, url, res.Status)
	}
	date, err := parseReleaseDate(io.LimitReader(res.Body, maxRelease))
	if err != nil {
		return time.Time{}, fmt.Errorf("date of %s: %s: %w", suite, url, err)
	}
	return date, nil
}

func parseReleaseDate(r io.Reader) (time.Time, error) {
	for lines := bufio.NewScanner(r); lines.Scan(); {
		if value, ok := strings.CutPrefix(lines.Text(), "Date: "); ok {
			return time.Parse(time.RFC1123, value)
		}
	}
	return time.Time{}, errors.New("no Date line")
}
