package shim

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/filecall"
	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/internal/qmp"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
)

// QEMU copies a disk in use, and later only its changes. Each copy reproduces the disk exactly.
func TestQEMUCopiesADisk(t *testing.T) {
	t.Parallel()
	binary, err := exec.LookPath("qemu-system-x86_64")
	if err != nil {
		t.Skip("needs QEMU: apt-get install qemu-system-x86")
	}
	dir := t.TempDir()
	disk, err := os.OpenFile(filepath.Join(dir, "disk"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer disk.Close()
	data := bytes.Repeat([]byte("row "), 64<<10)
	for _, at := range []int64{0, 40 << 20} {
		if _, err := disk.WriteAt(data, at); err != nil {
			t.Fatal(err)
		}
	}
	if err := disk.Truncate(64 << 20); err != nil {
		t.Fatal(err)
	}
	mine, theirs, err := filecall.SocketPair()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), binary, "-nodefaults", "-no-user-config", "-machine", "none", "-S", "-display", "none", "-sandbox", launch.Sandbox,
		"-chardev", "socket,id=qmp,fd=3", "-mon", "chardev=qmp,mode=control",
		"-add-fd", "fd=4,set=1", "-blockdev", "driver=raw,node-name=volumes,discard=unmap,file.driver=file,file.filename=/dev/fdset/1")
	cmd.ExtraFiles = []*os.File{theirs, disk}
	var said bytes.Buffer
	cmd.Stdout, cmd.Stderr = &said, &said
	must(t, cmd.Start())
	theirs.Close()
	defer func() {
		if err := errors.Join(cmd.Process.Kill()); err != nil {
			t.Error(err)
		}
		_ = cmd.Wait() // it was killed
	}()
	conn, err := net.FileConn(mine)
	if err != nil {
		t.Fatal(err)
	}
	defer errors.Join(mine.Close())
	m := &qemuProcess{jobs: map[string]chan error{}}
	m.qmp = qmp.New(conn, m.onEvent)
	go m.qmp.Run()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	if err := m.qmp.Execute(ctx, "qmp_capabilities"); err != nil {
		t.Fatalf("%v: %s", err, said.String())
	}
	var files []string // of the steps, the newest first
	var speed int64
	step := func(name, since string, whole bool, most int64) {
		t.Helper()
		to, err := os.OpenFile(filepath.Join(dir, name), os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600)
		if err != nil {
			t.Fatal(err)
		}
		defer to.Close()
		got := &diskCopy{disk: "volumes", size: 64 << 20, to: to, since: since, speed: speed}
		if err := m.copyDisks(ctx, []*diskCopy{got}, name); err != nil || got.whole != whole {
			t.Fatalf("%s: whole: %v, %v: %s", name, got.whole, err, said.String())
		}
		var st unix.Stat_t
		if err := unix.Stat(to.Name(), &st); err != nil || st.Blocks*512 > most {
			t.Errorf("copy %s uses too much disk space, %d KiB: %v", name, st.Blocks/2, err)
		}
		below, err := blocks.OpenStack(files)
		if err == nil {
			err = blocks.CreateFromImage(ctx, to.Name()+".changes", to, 64<<20, whole, below)
		}
		must(t, errors.Join(err, below.Close()))
		files = append([]string{to.Name() + ".changes"}, files...)
		stack, err := blocks.OpenStack(files)
		if err != nil {
			t.Fatal(err)
		}
		out, err := os.Create(filepath.Join(dir, "out"))
		if err == nil {
			err = stack.Write(out)
		}
		must(t, errors.Join(err, out.Close(), stack.Close()))
		want, err1 := os.ReadFile(disk.Name())
		have, err2 := os.ReadFile(out.Name())
		if err := errors.Join(err1, err2); err != nil || !bytes.Equal(have, want) {
			t.Errorf("%s: the disk rebuilt from the copies differs from the original: %v", name, err)
		}
	}
	// guest writes through QEMU, as a guest does.
	guest := func(command string) {
		t.Helper()
		if err := m.qmp.ExecuteWith(ctx, "human-monitor-command", map[string]any{"command-line": "qemu-io volumes \"" + command + "\""}, nil); err != nil {
			t.Fatal(err)
		}
	}
	step("first", "", true, 2<<20)
	step("nothing-new", "first", false, 1<<20)
	guest("write -P 7 10M 100k")
	guest("write -z 40M 64k")
	guest("discard 0 64k")
	step("changes", "nothing-new", false, 1<<20)
	guest("write -P 8 20M 100k")
	step("since-an-older-one", "first", true, 2<<20)
	guest("write -P 9 30M 1k")
	step("goes-on", "since-an-older-one", false, 1<<20)
	guest("write -P 10 0 30M")
	speed = 100 << 20
	step("paced", "goes-on", false, 32<<20)
	guest("discard 44M 20M") // as a guest trims its free space
	step("trimmed", "paced", false, 1<<20)
	if _, changed, err := blocks.Stat(files[0]); changed || err != nil {
		t.Errorf("trimming free space counts as a change: %v", err)
	}
	guest("write -P 11 50M 100k")
	reply, err := m.prepareDraft(shimwire.Request{Name: "copy", Since: "unknown", Mark: "draft"})
	if want := (shimwire.Reply{WantsDraft: true, Whole: true}); err != nil || !reflect.DeepEqual(reply, want) {
		t.Fatalf("the answer to the offer of a draft is %+v, %v", reply, err)
	}
	guest("write -P 12 51M 100k") // while the draft is read
	files = []string{filepath.Join(dir, "draft")}
	must(t, blocks.CreateFromDisk(ctx, files[0], disk, nil))
	guest("write -P 13 50M 1k")
	guest("discard 51M 64k")
	step("after-a-draft", "draft", false, 1<<20)
	if reply, err := m.prepareDraft(shimwire.Request{Name: "copy", Since: "after-a-draft", Mark: "x"}); reply.WantsDraft || err != nil {
		t.Errorf("QEMU tracks the changes, and yet the answer to the offer of a draft is %+v, %v", reply, err)
	}
	if err := m.copyDisks(ctx, []*diskCopy{{disk: "nosuch", size: 64 << 20, to: disk}}, "x"); err == nil {
		t.Error("copying a nonexistent disk succeeded")
	}
}

func TestCopyIsPausedWhileItIsAheadOfItsSpeed(t *testing.T) {
	t.Parallel()
	to, err := os.Create(filepath.Join(t.TempDir(), "copy"))
	must(t, err)
	defer to.Close()
	ours, monitor := net.Pipe()
	defer ours.Close()
	m := &qemuProcess{qmp: qmp.New(ours, func(qmp.Event) {})}
	go m.qmp.Run()
	must(t, monitor.SetDeadline(time.Now().Add(time.Minute)))
	commands := json.NewDecoder(monitor)
	expect := func(want string) {
		t.Helper()
		var got struct {
			Execute string
			ID      int
		}
		if err := commands.Decode(&got); err != nil || got.Execute != want {
			t.Fatalf("got the command %q, want %s: %v", got.Execute, want, err)
		}
		_, err := fmt.Fprintf(monitor, `{"id":%d,"return":{}}`+"\n", got.ID)
		must(t, err)
	}
	grow := func() {
		t.Helper()
		_, err := to.WriteAt([]byte("data"), 0)
		must(t, err)
		must(t, to.Sync())
	}
	stop := m.paceCopy(t.Context(), "copy-1", to, 1)
	grow()
	expect("job-pause")
	must(t, to.Truncate(0))
	must(t, to.Truncate(1<<30)) // a hole costs nothing
	expect("job-resume")
	grow()
	expect("job-pause")
	go stop()
	expect("job-resume")
}
