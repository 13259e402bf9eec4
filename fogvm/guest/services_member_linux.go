package guest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"time"

	copyfs "github.com/containerd/continuity/fs"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/wakeup"
)

// serviceHelper is the name under which the agent starts the agent of a service.
const serviceHelper = "form-service"

// runMemberAgent is process 1 in the namespaces of a service. Its standard input leads to the VM's
// agent, which is its host.
func runMemberAgent(args []string) error {
	if os.Getpid() != 1 || len(args) != 1 {
		return errors.New("only the agent starts this program")
	}
	if err := unix.SetNonblock(0, true); err != nil {
		return err
	}
	host := os.NewFile(0, "host")
	a := newAgent(consoleLogger().With("service", args[0]), nil)
	a.mayStart = make(chan struct{}, 1)
	if err := enterServiceRoot(filepath.Join(servicesHome, args[0])); err != nil {
		a.updateCondition(func(c *condition) { c.configErr = fmt.Errorf("its file system could not be set up: %w", err) })
	}
	ctx := context.Background()
	go a.handleSignals(ctx)
	a.watchMemory(ctx)
	go a.procs.Run(ctx)
	go a.sendHeartbeats(ctx)
	lost := make(chan error, 1)
	go func() {
		lost <- guestwire.ServeHost(ctx, host, guestwire.Info{Version: guestwire.Version}, a.statuses, a)
	}()
	select {
	case p := <-a.power:
		a.stopPrograms(p)
		a.publishStatus()
		time.Sleep(guestwire.ReportInterval) // the host does not acknowledge the last output and status
		return nil
	case err := <-lost:
		return err // the kernel ends the service's other processes
	}
}

// awaitTurn holds the program of a service back until its host allows the start. It first hides
// the volume disk, which also has the volumes of other services. It returns false if the VM stops.
func (a *agent) awaitTurn() bool {
	if a.mayStart == nil {
		return true
	}
	if err := unix.Unmount(volumesHome, unix.MNT_DETACH); err != nil {
		a.updateCondition(func(c *condition) { c.configErr = fmt.Errorf("hide the volume disk: %w", err) })
		return false
	}
	a.updateCondition(func(c *condition) { c.prepared = true })
	return wakeup.Wait(a.appCtx, a.mayStart)
}

// enterServiceRoot gives this mount namespace the root of a service, with all that an image's guest has.
// home is the folder that mountServices has prepared.
func enterServiceRoot(home string) error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("separate the mounts: %w", err)
	}
	if err := bindAt(home+"/root", newRoot); err != nil {
		return err
	}
	if err := mountRun(layerMounts{toolbox: []string{toolboxRoot}, agent: agentBinary}); err != nil {
		return err
	}
	if err := errors.Join(
		copyDevices(newRoot+"/dev"),
		bindAt(home+"/disk", newRoot+guestwire.DiskHome), bindAt(volumesHome, newRoot+volumesHome),
		mountAt("proc", newRoot+"/proc", "proc", unix.MS_NOSUID, ""), mountAt("sysfs", newRoot+"/sys", "sysfs", unix.MS_NOSUID, ""),
	); err != nil {
		return err
	}
	if err := errors.Join(unix.Chdir(newRoot), unix.PivotRoot(".", ".")); err != nil {
		return fmt.Errorf("change the root: %w", err)
	}
	if err := errors.Join(unix.Unmount(".", unix.MNT_DETACH), unix.Chdir("/")); err != nil {
		return fmt.Errorf("leave the VM's root: %w", err)
	}
	// In a cgroup namespace, the mount of the cgroups shows only those of this service.
	err := onOwnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWCGROUP); err != nil {
			return fmt.Errorf("separate the cgroups: %w", err)
		}
		return mountSystem(toolboxRoot)
	})
	return errors.Join(err, tuneForImage(), writeFile("/etc/resolv.conf", "nameserver "+guestwire.Gateway+"\n", 0o644))
}

// copyDevices gives a service a /dev of its own, because programs create files there, such as /dev/log.
func copyDevices(at string) error {
	const bare = "/newdev" // without the mounts below /dev
	if err := errors.Join(mountAt("/dev", bare, "", unix.MS_BIND, ""), mountAt("tmpfs", at, "tmpfs", unix.MS_NOSUID, "mode=755")); err != nil {
		return err
	}
	return copyfs.CopyDir(at, bare, copyfs.WithAllowXAttrErrors())
}

// bindAt mounts a folder, with the mounts below it, at another one.
func bindAt(source, at string) error { return mountAt(source, at, "", unix.MS_BIND|unix.MS_REC, "") }

// onOwnThread runs f on a thread that no other goroutine uses afterwards, so f may change its namespaces.
func onOwnThread(f func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() != os.Getpid() {
			done <- f()
			return
		}
		// The main thread never ends, and /proc/self shows its namespaces. Hold it while another one is found.
		defer runtime.UnlockOSThread()
		done <- onOwnThread(f)
	}()
	return <-done
}
