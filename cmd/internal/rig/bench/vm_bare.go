package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// bareVM runs a guest under a plain QEMU command, without a shim.
type bareVM struct {
	e       *env
	argv    []string
	agents  net.Listener
	qemu    *exec.Cmd
	monitor io.Writer
	answers *bufio.Scanner // of the monitor
	site    string         // the example's address on the host
}

// newBareVM makes the disk, because a user would have one ready. It takes the initramfs from a manager's folder.
func newBareVM(ctx context.Context, e *env, vm vmspec.VM, managerDir, accel string) (*bareVM, error) {
	initramfs, err := filepath.Glob(filepath.Join(managerDir, ".cache", "initramfs-*"))
	if err != nil || len(initramfs) != 1 {
		return nil, fmt.Errorf("initramfs: found %v, %w", initramfs, err)
	}
	b, disk, socket := &bareVM{e: e}, filepath.Join(e.Dir, "bare.raw"), filepath.Join(e.Dir, "agent")
	if err := runIn(ctx, ".", "mkfs.ext4", "-q", "-F", disk, fmt.Sprint(vm.DiskBytes>>10, "k")); err != nil {
		return nil, err
	}
	if b.agents, err = net.Listen("unix", socket); err != nil {
		return nil, err
	}
	e.atEnd(b.agents.Close)
	cpu := map[string]string{"kvm": "host", "tcg": "max,erms=off,fsrm=off,la57=off"}[accel]
	b.argv = []string{"-nodefaults", "-nographic", "-monitor", "stdio", "-machine", "q35", "-accel", accel, "-cpu", cpu,
		"-m", fmt.Sprintf("%dK", vm.MemoryBytes>>10-8), // with a round size, QEMU before 9.0 loses writes during a save
		"-smp", fmt.Sprint(vm.VCPU),
		"-kernel", vm.Kernel, "-initrd", initramfs[0], "-append", "console=ttyS0 quiet", "-serial", "file:" + filepath.Join(e.Dir, "console"),
		"-device", "virtio-serial-pci", "-chardev", "socket,id=agent,path=" + socket, "-device", "virtserialport,chardev=agent,name=" + guestwire.PortName,
		"-drive", "if=none,id=disk,format=raw,file=" + disk, "-device", "virtio-blk-pci,drive=disk,serial=" + guestwire.DiskSerial}
	for i, path := range vm.Lowers {
		id := guestwire.LayerSerial(i)
		b.argv = append(b.argv, "-drive", "if=none,readonly=on,format=raw,id="+id+",file="+path, "-device", "virtio-blk-pci,drive="+id+",serial="+id)
	}
	return b, nil
}

// start runs QEMU until the measurement ends, and returns the agent's channel. It boots unless it gets an image.
func (b *bareVM) start(ctx context.Context, image *os.File) (_ net.Conn, err error) {
	qemu := exec.CommandContext(ctx, qemuProgram, b.argv...)
	b.qemu, qemu.Stderr = qemu, b.e.Log
	if image != nil {
		qemu.Args, qemu.ExtraFiles = append(qemu.Args, "-incoming", "fd:3"), []*os.File{image}
	}
	b.monitor, err = qemu.StdinPipe()
	out, outErr := qemu.StdoutPipe()
	b.answers = bufio.NewScanner(out)
	if err = cmp.Or(err, outErr, qemu.Start()); err != nil {
		return nil, err
	}
	b.e.atEnd(func() error {
		_, _ = qemu.Process.Kill(), qemu.Wait() // it is killed on purpose, or has ended
		return nil
	})
	defer context.AfterFunc(ctx, func() { b.agents.Close() })()
	return b.agents.Accept()
}

// boot returns at the agent's hello.
func (b *bareVM) boot(ctx context.Context) (*guestwire.Conn, error) {
	channel, err := b.start(ctx, nil)
	if err != nil {
		return nil, fmt.Errorf("bare boot: %w", err)
	}
	return guestwire.Connect(ctx, channel)
}

// saveExample boots the example with QEMU's own network, asks it for a page, and saves it to a file.
func (b *bareVM) saveExample(ctx context.Context, example guestwire.Config) error {
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	b.site = free.Addr().String()
	free.Close()
	b.argv = slices.Concat(b.argv, []string{"-device", "virtio-net-pci,netdev=nic,romfile=", "-netdev",
		fmt.Sprintf("user,id=nic,restrict=on,net=%s,host=%s,hostfwd=tcp:%s-%s:%d", guestwire.Subnet, guestwire.Gateway, b.site, guestwire.Address, examplePort)})
	agent, err := b.boot(ctx)
	if err == nil {
		err = agent.Configure(example)
	}
	if err == nil {
		err = pollUntil(ctx, "the example's page", func() (bool, error) { return getPageAt(ctx, b.site, "/") == nil, nil })
	}
	return cmp.Or(err, b.save())
}

func (b *bareVM) imagePath() string { return filepath.Join(b.e.Dir, "bare.image") }

func (b *bareVM) save() error {
	_, err := fmt.Fprintf(b.monitor, "migrate %q\nquit\n", "exec:cat >"+b.imagePath())
	return errors.Join(err, b.qemu.Wait())
}

// timeRestore returns the time from QEMU's start until the first page. It then saves the guest again.
func (b *bareVM) timeRestore(ctx context.Context) (seconds float64, _ error) {
	image, err := os.Open(b.imagePath())
	if err != nil {
		return 0, err
	}
	defer image.Close()
	began := time.Now()
	channel, err := b.start(ctx, image)
	if err != nil {
		return 0, err
	}
	defer channel.Close()
	if err := cmp.Or(b.awaitRunning(ctx), getPageAt(ctx, b.site, "/")); err != nil {
		return 0, err
	}
	return time.Since(began).Seconds(), b.save()
}

// awaitRunning must come before a request. QEMU's network would drop that, and repeat it only after seconds.
func (b *bareVM) awaitRunning(ctx context.Context) error {
	for {
		_, err := io.WriteString(b.monitor, "info status\n")
		for b.answers.Scan() && !strings.Contains(b.answers.Text(), "VM status") {
		}
		if strings.Contains(b.answers.Text(), "running") {
			return nil
		} else if err = cmp.Or(err, sleepContext(ctx, 5*time.Millisecond)); err != nil {
			return err
		}
	}
}
