package wgtest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/wg/embedded"
)

// NetNS is a network namespace that this process has created.
type NetNS struct{ name string }

// namespaces numbers the namespaces, so that parallel tests may use the same name.
var namespaces atomic.Int64

const namespaceDir = "/run/netns"

// AddNetNS creates a network namespace with loopback up. It first removes the namespaces of dead
// processes. It needs root.
func AddNetNS(ctx context.Context, name string) (*NetNS, error) {
	if err := removeStaleNamespaces(); err != nil {
		return nil, err
	}
	n := &NetNS{name: fmt.Sprintf("formtest-%d-%d-%s", os.Getpid(), namespaces.Add(1), name)}
	if _, err := commandOutput(ctx, "ip", "netns", "add", n.name); err != nil {
		return nil, err
	}
	if _, err := n.Output(ctx, "ip", "link", "set", "lo", "up"); err != nil {
		return nil, err
	}
	return n, nil
}

// Remove deletes the namespace's name. The namespace exists until its last user ends.
func (n *NetNS) Remove() error {
	_, err := commandOutput(context.Background(), "ip", "netns", "del", n.name)
	return err
}

var testNamespacePattern = regexp.MustCompile(`^formtest-(\d+)-`)

func removeStaleNamespaces() error {
	entries, err := os.ReadDir(namespaceDir)
	if os.IsNotExist(err) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, e := range entries {
		m := testNamespacePattern.FindStringSubmatch(e.Name())
		if m == nil {
			continue
		}
		if pid, err := strconv.Atoi(m[1]); err == nil && syscall.Kill(pid, 0) == syscall.ESRCH {
			// Another test may have removed it already.
			_ = (&NetNS{e.Name()}).Remove()
		}
	}
	return nil
}

func commandOutput(ctx context.Context, args ...string) (string, error) {
	out, err := exec.CommandContext(ctx, args[0], args[1:]...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, out)
	}
	return string(out), nil
}

// Command returns a command that will run in the namespace.
func (n *NetNS) Command(ctx context.Context, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, "ip", append([]string{"netns", "exec", n.name}, args...)...)
}

// HideControlSockets returns a prefix for the arguments of [NetNS.Command]. It gives the command its
// own folder of WireGuard control sockets, so that parallel tests may use one interface name.
func HideControlSockets() []string {
	return []string{"sh", "-c", `mkdir -p "$0" && mount -t tmpfs tmpfs "$0" && exec "$@"`, embedded.ControlDir}
}

// Output runs a command in the namespace and returns its output.
func (n *NetNS) Output(ctx context.Context, args ...string) (string, error) {
	return commandOutput(ctx, append([]string{"ip", "netns", "exec", n.name}, args...)...)
}

// Do calls f on a thread in the namespace. Sockets and interfaces that f creates stay in the
// namespace. Goroutines that f starts run outside it.
func (n *NetNS) Do(f func() error) error {
	done := make(chan error)
	go func() {
		// The thread stays locked and exits, so that no other goroutine runs in the namespace.
		runtime.LockOSThread()
		done <- n.enterAndCall(f)
	}()
	return <-done
}

func (n *NetNS) enterAndCall(f func() error) error {
	fd, err := unix.Open(filepath.Join(namespaceDir, n.name), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open namespace: %w", err)
	}
	defer unix.Close(fd)
	if err := unix.Setns(fd, unix.CLONE_NEWNET); err != nil {
		return fmt.Errorf("enter namespace: %w", err)
	}
	return f()
}

// Connect joins two namespaces with a veth pair. The addresses have the form "192.0.2.1/24".
func Connect(ctx context.Context, a *NetNS, nameA, addressA string, b *NetNS, nameB, addressB string) error {
	for _, c := range []struct {
		n    *NetNS
		args []string
	}{
		{a, []string{"ip", "link", "add", nameA, "type", "veth", "peer", "name", nameB, "netns", b.name}},
		{a, []string{"ip", "address", "add", addressA, "dev", nameA, "nodad"}},
		{a, []string{"ip", "link", "set", nameA, "up"}},
		{b, []string{"ip", "address", "add", addressB, "dev", nameB, "nodad"}},
		{b, []string{"ip", "link", "set", nameB, "up"}},
	} {
		if _, err := c.n.Output(ctx, c.args...); err != nil {
			return err
		}
	}
	return nil
}
