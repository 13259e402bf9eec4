package vmhost

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
)

// A guest's files survive a full disk, a larger disk and a change of layers. Debian's temporary
// folders are empty after a start.
func TestGuestDisk(t *testing.T) {
	t.Parallel()
	r := quickRig(t)
	r.vm.DiskBytes = 256 << 20
	r.vm.Guest.Entrypoint, r.vm.Guest.Expose = []string{"sleep", "infinity"}, nil
	r.vm.Guest.Health = readyAtOnce
	m := r.manage(t)
	restart := func(what string) vmspec.Status {
		t.Helper()
		r.vm.Restart++
		m.sync(t, r.vm)
		return m.await(t, r, "web-0", "up "+what, func(s vmspec.Status) bool {
			return s.Restart == r.vm.Restart && s.Phase == vmspec.Running && s.Disk.Bytes > 0
		})
	}
	sh := func(script string) string {
		t.Helper()
		out, code := m.exec(t, "web-0", guestwire.ExecRequest{Argv: []string{"sh", "-c", script}})
		if code != 0 {
			t.Fatalf("%s: code %d: %s", script, code, out)
		}
		return strings.TrimSpace(out)
	}
	const fill = "fallocate -l 180M /root/fill; cat /dev/zero >>/root/fill" // writing is slow under emulation
	const look = `cat /root/marker; ls -A /tmp /var/tmp /app/__pycache__ 2>/dev/null | tr '\n' ' '; stat -c %a /tmp`
	restart("at first")
	sh(`echo precious >/root/marker; touch /tmp/app.lock /var/tmp/kept; mkdir /app/__pycache__; touch /app/__pycache__/main.pyc
		` + fill + `; touch /root/more; sync; true`)

	full := restart("with a full disk")
	if got := sh(look); got != "precious\n/app/__pycache__: main.pyc  /tmp:  /var/tmp: kept 1777" {
		t.Errorf("files after a restart with a full disk: %q", got)
	}
	if full.Disk.Used < full.Disk.Bytes {
		t.Errorf("a full disk is reported as %+v", full.Disk)
	}
	if got := sh(`hostname; id -un bigdog; cat /etc/hostname; rm /root/fill && echo word >/root/word && cat /root/word`); got != "web\nbigdog\nweb\nword" {
		t.Errorf("host name, user and a new file on a full disk: %q", got)
	}

	r.vm.Guest.Hostname = "other"
	sh(fill + `; sync; true`)
	restart("with a full disk and another name")
	if got := sh(`hostname; cat /etc/hostname; getent hosts other | tr -s ' '`); got != "other\nother\n127.0.1.1 other" {
		t.Errorf("host name after renaming the guest on a full disk: %q", got)
	}

	r.vm.DiskBytes = 1 << 30
	grown := restart("with a larger disk")
	if grown.Disk.Bytes < 900<<20 || grown.Disk.Used > 300<<20 {
		t.Errorf("the enlarged disk is reported as %+v", grown.Disk)
	}
	sh(`fallocate -l 380M /root/much && head -c 20M /dev/zero >>/root/much && sync`)

	copied := filepath.Join(t.TempDir(), "another-layer.sqfs")
	layer, err := os.ReadFile(r.vm.Lowers[0])
	must(t, errors.Join(err, os.WriteFile(copied, layer, 0o600)))
	r.vm.Lowers = append([]string{copied}, r.vm.Lowers[1:]...)
	restart("with other layers")
	if got := sh(look); got != "precious\n/tmp:  /var/tmp: 1777" {
		t.Errorf("files after a restart with other layers: %q", got)
	}
}

// A commit over a slow line must not keep the guest's programs waiting.
func TestProgramsRunWhileChangesAreTransferred(t *testing.T) {
	t.Parallel()
	r := quickRig(t)
	m := r.manage(t)
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "ready", ready)
	const size = 8 << 20 // more than all buffers on the way
	m.shell(t, "fallocate -l 8M /root/large")
	for _, c := range []struct{ disk, prepare, frozen string }{
		{"empty", "true", "0"},
		{"more than half full", "fallocate -l 600M /tmp/fill", "1"},
	} {
		m.shell(t, c.prepare)
		conn, err := m.OpenExec(t.Context(), "web-0", guestwire.ExecRequest{Argv: guestwire.ReadChangesCommand(true), Env: []string{guestwire.WithdrawEnv}})
		if err != nil {
			t.Fatal(err)
		}
		changes, w := io.Pipe()
		go func() {
			code, err := guestwire.RunExec(t.Context(), conn, guestwire.ExecIO{Stdout: w, Stderr: os.Stderr})
			if err == nil && code != 0 {
				err = fmt.Errorf("exit code %d", code)
			}
			w.CloseWithError(err)
		}()
		if _, err := io.CopyN(io.Discard, changes, 1); err != nil {
			t.Fatal(err)
		}
		m.await(t, r, "web-0", "withdrawn", func(s vmspec.Status) bool { return !s.Ready && strings.Contains(s.Reason, "form commit") })
		const look = "cat /sys/fs/cgroup/formation-app/cgroup.freeze; ls /run/formation/disk | grep changes || true"
		if got := m.shell(t, look); got != c.frozen {
			t.Errorf("disk %s: wrong freeze state or temporary files during the transfer: %q", c.disk, got)
		}
		if n, err := io.Copy(io.Discard, changes); err != nil || n < size || m.shell(t, look) != "0" {
			t.Errorf("disk %s: transferred %d bytes, %v; freeze state and temporary files afterwards: %q", c.disk, n, err, m.shell(t, look))
		}
		m.await(t, r, "web-0", "ready again", ready)
	}
}

// A real VM waits until the host has space again, and loses nothing.
func TestVMOnAFullHost(t *testing.T) {
	t.Parallel()
	r := quickRig(t)
	must(t, os.MkdirAll(r.cfg.Dir, 0o711))
	small := filepath.Join(r.cfg.Dir, "web-0")
	must(t, os.Mkdir(small, 0o700))
	if err := syscall.Mount("tmpfs", small, "tmpfs", 0, "size=48m,mode=0700"); err != nil {
		t.Skipf("cannot mount a small file system: %v", err)
	}
	defer func() {
		if err := syscall.Unmount(small, syscall.MNT_DETACH); err != nil {
			t.Error(err)
		}
	}()
	// The folder must belong to this VM, or the Manager would delete the mount point.
	must(t, durable.SaveJSON(filepath.Join(small, rundir.SpecFile), vmspec.Spec{VM: r.vm}))
	m := r.manage(t)
	m.sync(t, r.vm)
	before := m.await(t, r, "web-0", "ready", ready)
	written := make(chan string, 1)
	go func() {
		out, code := m.exec(t, "web-0", guestwire.ExecRequest{Argv: []string{"sh", "-c", "head -c 96000000 /dev/urandom >/big && sync && wc -c </big"}})
		written <- fmt.Sprint(strings.TrimSpace(out), " ", code)
	}()
	s := m.await(t, r, "web-0", "paused", func(s vmspec.Status) bool {
		return s.Phase == vmspec.Unhealthy && strings.Contains(s.Reason, "No space left")
	})
	if s.Ready || s.PID != before.PID {
		t.Errorf("got %+v", s)
	}
	if err := syscall.Mount("tmpfs", small, "tmpfs", syscall.MS_REMOUNT, "size=256m"); err != nil {
		t.Fatal(err)
	}
	if s := m.await(t, r, "web-0", "ready again", ready); s.PID != before.PID {
		t.Errorf("rebooted: %+v, was %+v", s, before)
	}
	if got := <-written; got != "96000000 0" {
		t.Errorf("wrote %q", got)
	}
	r.vm.Run = false
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "stopped", func(s vmspec.Status) bool { return s.Phase == vmspec.Stopped })
	if err := os.Remove(filepath.Join(small, rundir.DiskFile)); err != nil {
		t.Error(err)
	}
}
