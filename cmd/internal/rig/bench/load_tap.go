package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// An emulated guest is too slow to load its host. So the nodes start this program instead of QEMU. It hands the
// shim's sockets for the network card and the volumes to the benchmark, and then becomes QEMU with substitutes. The
// guest idles and stays ready, and the nodes are unchanged programs of any version.

const (
	tapEnv      = "FORMATION_BENCH_TAP" // the folder with the next two files
	tapSocket   = "taps.sock"
	tapVolumes  = "volumes.raw"
	qemuProgram = "qemu-system-x86_64"
)

// execTappedQEMU returns only after an error.
func execTappedQEMU(dir string, argv []string) error {
	var cards, volumes []int
	for i, arg := range argv {
		number, err := strconv.Atoi(arg[strings.LastIndexByte(arg, '=')+1:])
		switch node := "node-name=nbd-" + guestwire.VolumesSerial; {
		case err != nil:
		case strings.HasPrefix(arg, "socket,id=nic,"):
			pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
			if err != nil {
				return err
			}
			cards, argv[i] = []int{number, pair[0]}, fmt.Sprint("socket,id=nic,fd=", pair[1])
		case strings.HasPrefix(arg, "driver=nbd,"+node):
			volumes, argv[i] = []int{number}, "driver=file,"+node+",filename="+filepath.Join(dir, tapVolumes)
		}
	}
	if taken := append(cards, volumes...); len(taken) > 0 {
		c, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: filepath.Join(dir, tapSocket)})
		if err == nil {
			_, _, err = c.WriteMsgUnix([]byte{0}, unix.UnixRights(taken...), nil)
		}
		if err != nil {
			return err
		}
		for _, fd := range taken {
			unix.CloseOnExec(fd)
		}
	}
	runtime.LockOSThread() // the next setting belongs to a thread
	return errors.Join(unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0), unix.Exec(argv[0], argv, os.Environ()))
}

// listenForTaps makes the nodes of e tap their VMs, of which one may have volumes.
func listenForTaps(ctx context.Context, e *env) (*net.UnixListener, error) {
	self, selfErr := os.Executable()
	qemu, qemuErr := exec.LookPath(qemuProgram)
	dir, err := os.MkdirTemp("", "formation-tap-*") // each QEMU has its own user, who cannot enter e.Dir
	if err := errors.Join(selfErr, qemuErr, err); err != nil {
		return nil, err
	}
	e.atEnd(func() error { return os.RemoveAll(dir) })
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(dir, tapSocket)})
	if err != nil {
		return nil, err
	}
	e.atEnd(l.Close)
	e.Environ = append(e.Environ, "PATH="+dir+":"+os.Getenv("PATH"))
	script := fmt.Sprintf("#!/bin/sh\n%s=%q exec %q %q \"$@\"\n", tapEnv, dir, filepath.Join(dir, "bench"), qemu)
	return l, errors.Join(os.WriteFile(filepath.Join(dir, qemuProgram), []byte(script), 0o755),
		runIn(ctx, dir, "sh", "-ec", `cp "$0" bench; truncate -s 4G $1; mkfs.ext4 -q $1; chmod 666 $1 $2; chmod 711 .`, self, tapVolumes, tapSocket))
}

// tappedVM stands between a guest and its shim.
type tappedVM struct {
	shimPID            int
	id                 string
	shim, qemu         cardSocket
	volumes            net.Conn // nil: it has none
	fromGuest, toGuest switchedWriter
}

// acceptTap takes the next VM that has started, and passes its frames on.
func acceptTap(e *env, l *net.UnixListener) (*tappedVM, error) {
	if err := l.SetDeadline(time.Now().Add(5 * time.Minute)); err != nil {
		return nil, err
	}
	c, err := l.AcceptUnix()
	if err != nil {
		return nil, err
	}
	defer c.Close()
	rights := make([]byte, unix.CmsgSpace(3*4))
	_, n, _, _, err := c.ReadMsgUnix([]byte{0}, rights)
	if err != nil || n == 0 {
		return nil, errors.Join(errors.New("the VM has sent no sockets"), err)
	}
	header, data, _, headerErr := unix.ParseOneSocketControlMessage(rights[:n])
	fds, err := unix.ParseUnixRights(&unix.SocketControlMessage{Header: header, Data: data})
	if err := errors.Join(headerErr, err); err != nil {
		return nil, err
	}
	vm := new(tappedVM)
	for i, into := range []*net.Conn{&vm.shim.Conn, &vm.qemu.Conn, &vm.volumes}[:len(fds)] {
		f := os.NewFile(uintptr(fds[i]), "tap")
		defer f.Close()
		if *into, err = net.FileConn(f); err != nil {
			return nil, err
		}
		e.atEnd((*into).Close)
	}
	vm.fromGuest.switchTo(vm.shim.Write)
	vm.toGuest.switchTo(vm.qemu.Write)
	go carryToGuest(&vm.fromGuest, vm.qemu)
	go carryToGuest(&vm.toGuest, vm.shim)
	return vm, nil
}

// cardSocket puts the length before each frame.
type cardSocket struct{ net.Conn }

func (c cardSocket) Write(frame []byte) (int, error) {
	_, err := c.Conn.Write(withLength(frame))
	return len(frame), err
}

func withLength(frame []byte) []byte {
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(frame))), frame...)
}

type switchedWriter struct {
	write atomic.Pointer[func([]byte) (int, error)]
}

func (w *switchedWriter) switchTo(write func([]byte) (int, error)) { w.write.Store(&write) }
func (w *switchedWriter) Write(p []byte) (int, error)              { return (*w.write.Load())(p) }

// replaceGuest gives the VM's network card to the host's kernel, behind a tap device.
func (vm *tappedVM) replaceGuest(tap *os.File) {
	vm.fromGuest.switchTo(io.Discard.Write)
	vm.toGuest.switchTo(tap.Write)
	go carryFromGuest(vm.shim.Conn, tap)
}
