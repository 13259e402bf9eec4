package confine

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

// folderVariable makes the test program confine itself, and try things in that folder.
const folderVariable = "CONFINE_TEST_FOLDER"

const testUser = 1_899_999_999

func TestMain(m *testing.M) {
	if dir := os.Getenv(folderVariable); dir != "" {
		if err := runConfined(dir, os.Args[1] == "true"); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	m.Run()
}

func errorOf[T any](_ T, err error) error { return err }

func raw(call uintptr, a, b, c uintptr) error {
	if _, _, errno := unix.RawSyscall(call, a, b, c); errno != 0 {
		return errno
	}
	return nil
}

// refusedCalls act only on the test's own folder and processes, in case the filter lets one pass.
func refusedCalls(dir string, open *os.File) map[string]error {
	file, fd := filepath.Join(dir, "file"), open.Fd()
	return map[string]error{
		"read a file":           errorOf(os.ReadFile(file)),
		"create a file":         os.WriteFile(file+"2", nil, 0o600),
		"rename a file":         unix.Rename(file, file+"3"),
		"delete a file":         unix.Unlink(file),
		"make a symbolic link":  unix.Symlink(file, file+"4"),
		"make a hard link":      unix.Link(file, file+"5"),
		"change a file's mode":  open.Chmod(0o666),
		"release a file's lock": unix.Flock(int(fd), unix.LOCK_UN),
		"start a program":       unix.Exec(file, nil, nil),
		"start a process":       errorOf(os.StartProcess(file, nil, &os.ProcAttr{})),
		"send a signal":         unix.Kill(os.Getpid(), 0),
		"signal another thread": unix.Tgkill(1<<22, 1<<22, 0),
		"direct SIGIO":          errorOf(unix.FcntlInt(fd, unix.F_SETOWN, os.Getpid())),
		"trace a process":       unix.PtraceCont(os.Getpid(), 0),
		"become traceable":      unix.Prctl(unix.PR_SET_DUMPABLE, 1, 0, 0, 0),
		"make a namespace":      unix.Unshare(unix.CLONE_NEWUSER),
		"clone with namespaces": raw(unix.SYS_CLONE, unix.CLONE_THREAD|unix.CLONE_NEWUSER, 0, 0),
		"use io_uring":          raw(unix.SYS_IO_URING_SETUP, 0, 0, 0),
		"use an ioctl":          errorOf(unix.IoctlGetInt(int(fd), unix.TIOCINQ)),
		"make a unix socket":    errorOf(net.Dial("unix", filepath.Join(dir, "socket"))),
		"make a datagram pair":  errorOf(unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM, 0)),
		"make a packet socket":  errorOf(unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM, 0)),
		"make an SCTP socket":   errorOf(unix.Socket(unix.AF_INET, unix.SOCK_STREAM, unix.IPPROTO_SCTP)),
		"talk to netfilter":     errorOf(unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW, unix.NETLINK_NETFILTER)),
		"listen on a port":      errorOf(net.Listen("tcp", "127.0.0.1:0")),
	}
}

// runConfined makes its attempts on old and new threads. It then prints a line, and waits for the end
// of its input.
func runConfined(dir string, changeUser bool) error {
	open, err := os.OpenFile(filepath.Join(dir, "file"), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	var locked, tried sync.WaitGroup
	confined, problems := make(chan struct{}), make(chan error, 1000)
	addThreads := func() {
		for range 8 {
			locked.Add(1)
			tried.Go(func() {
				runtime.LockOSThread()
				defer runtime.UnlockOSThread()
				locked.Done()
				<-confined
				for what, err := range refusedCalls(dir, open) {
					if !errors.Is(err, unix.ENOSYS) {
						problems <- fmt.Errorf("the filter did not refuse to %s: %v", what, err)
					}
				}
			})
		}
		locked.Wait()
	}
	addThreads()
	uid := map[bool]uint32{true: testUser}[changeUser]
	if err := Process(uid, uid); err != nil {
		return err
	}
	addThreads()
	close(confined)
	tried.Wait()
	if len(problems) > 0 {
		return <-problems
	}
	runtime.GC()
	if err := errors.Join(errorOf(open.WriteAt([]byte("new"), 0)), open.Sync(), errorOf(open.Stat()),
		errorOf(net.Dial("tcp", server.Addr().String())), errorOf(server.Accept()), errorOf(net.InterfaceAddrs())); err != nil {
		return err
	}
	fmt.Println("confined")
	return errorOf(io.Copy(io.Discard, os.Stdin))
}

func TestConfinedProcessKeepsOnlyItsDescriptorsAndTheNetwork(t *testing.T) {
	for _, changeUser := range []bool{false, true} {
		t.Run(fmt.Sprintf("another user: %v", changeUser), func(t *testing.T) {
			if changeUser && os.Geteuid() != 0 {
				t.Skip("only root can change its user")
			}
			dir := t.TempDir()
			if err := os.WriteFile(filepath.Join(dir, "file"), []byte("old"), 0o600); err != nil {
				t.Fatal(err)
			}
			cmd := exec.Command(os.Args[0], fmt.Sprint(changeUser))
			cmd.Env, cmd.Stderr = []string{folderVariable + "=" + dir, "GORACE=atexit_sleep_ms=0"}, t.Output()
			input, inputErr := cmd.StdinPipe()
			output, outputErr := cmd.StdoutPipe()
			started, ended := make(chan error), make(chan error, 1)
			go func() {
				runtime.LockOSThread()
				started <- errors.Join(inputErr, outputErr, Children(changeUser), cmd.Start())
				ended <- cmd.Wait()
			}()
			if err := <-started; err != nil {
				t.Fatal(err)
			}
			if _, err := output.Read(make([]byte, 100)); err == nil {
				checkThreads(t, cmd.Process.Pid, map[bool]int{true: testUser, false: os.Getuid()}[changeUser])
			}
			input.Close()
			if err := <-ended; err != nil {
				t.Fatal(err)
			}
			if data, err := os.ReadFile(filepath.Join(dir, "file")); string(data) != "new" {
				t.Errorf("the open file has %q: %v", data, err)
			}
		})
	}
}

func checkThreads(t *testing.T, pid, uid int) {
	threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
	if err != nil || len(threads) < 16 {
		t.Fatalf("found %d threads: %v", len(threads), err)
	}
	const none = ":\t0000000000000000\n"
	for _, path := range threads {
		status, err := os.ReadFile(path)
		for _, line := range []string{"Uid:" + strings.Repeat(fmt.Sprint("\t", uid), 4) + "\n", "Seccomp:\t2\n", "NoNewPrivs:\t1\n",
			"CapInh" + none, "CapPrm" + none, "CapEff" + none, "CapAmb" + none} {
			if !strings.Contains(string(status), line) {
				t.Errorf("%s lacks %q: %v", path, line, err)
			}
		}
	}
	// The kernel gives these files to root if a process's own user may not trace it.
	var st unix.Stat_t
	if err := unix.Stat(fmt.Sprintf("/proc/%d/mem", pid), &st); err != nil || st.Uid != 0 {
		t.Errorf("the process's memory belongs to user %d: %v", st.Uid, err)
	}
}
