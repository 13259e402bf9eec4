package build

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// SandboxMain must be the first call of main in a program that uses Build. In a
// process that Build started it never returns; in any other it returns at once.
func SandboxMain() {
	var err error
	switch os.Args[0] {
	case helperName:
		err = helperMain()
	case usernsName:
		err = usernsMain()
	case brokerName:
		err = brokerMain()
	default:
		return
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "sandbox:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

// helperMain handles one request and replies on fd 4. It returns nil if it has sent a reply.
func helperMain() error {
	// Capabilities, keyring and no_new_privs are per thread; commands inherit them from this one.
	runtime.LockOSThread()
	// Commands in the sandbox must not inherit this process's files.
	if err := unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC); err != nil {
		return fmt.Errorf("close inherited files: %w", err)
	}
	in, out := os.NewFile(3, "request"), os.NewFile(4, "reply")
	var req request
	if err := json.NewDecoder(in).Decode(&req); err != nil {
		return fmt.Errorf("read request: %w", err)
	}
	rep, err := serveRequest(&req)
	if err != nil {
		var input *inputError
		rep.Error = err.Error()
		switch {
		case errors.Is(err, errHost):
			rep.Kind = kindHost
		case errors.As(err, &input):
			rep.Kind, rep.At, rep.Error = kindContext, input.at, input.msg
		}
	}
	if err := json.NewEncoder(out).Encode(rep); err != nil {
		return fmt.Errorf("write reply: %w", err)
	}
	return nil
}

func serveRequest(req *request) (reply, error) {
	// Fix the umask, and forbid core dumps and any inspection of this process by commands.
	unix.Umask(0o022)
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
		return reply{}, fmt.Errorf("%w: %w", errHost, err)
	}
	switch req.Mode {
	case modeRun, modeCopy:
		return serveInRoot(req)
	case modePack:
		return servePack(req)
	case modeInspect:
		return serveInspect(req)
	case modeExtract:
		return reply{}, extractImage(req)
	case modeActions:
		return reply{}, serveActions(req)
	case modeProbe:
		_, err := mountStack(req.Stack)
		return reply{}, err
	case modeExtractLayer:
		if err := extractImage(req); err != nil {
			return reply{}, err
		}
		return measureTree(req.Target)
	case modeMeasure:
		return measureTree(req.Target)
	case modeCapabilities:
		return reply{}, setCapabilities(req.Target, req.Capabilities)
	case modeRemove:
		return reply{}, os.RemoveAll(req.Target)
	}
	return reply{}, fmt.Errorf("unknown mode %q", req.Mode)
}

// serveInRoot runs commands or copies files, with the image as this process's root.
func serveInRoot(req *request) (reply, error) {
	m, err := mountWritable(req.Stack, req.Work, req.Userns)
	if err != nil {
		return reply{}, err
	}
	if err := unix.Sethostname([]byte("build")); err != nil {
		return reply{}, fmt.Errorf("%w: set host name: %w", errHost, err)
	}
	// A fresh session keyring; not every kernel has keyrings.
	if _, err := unix.KeyctlJoinSessionKeyring("formation-build"); err != nil && !errors.Is(err, unix.ENOSYS) && !errors.Is(err, unix.EPERM) {
		return reply{}, fmt.Errorf("%w: join keyring: %w", errHost, err)
	}
	if req.Mode == modeCopy {
		if err := m.enterForCopy(); err != nil {
			return reply{}, err
		}
		return reply{}, unpackCopy(req.Copy, os.Stdin)
	}
	if req.Run.NoNetwork {
		if err := startLoopback(); err != nil {
			return reply{}, fmt.Errorf("%w: start the loopback interface: %w", errHost, err)
		}
	}
	if err := m.openMounts(req.Run.Mounts, req.Userns); err != nil {
		return reply{}, err
	}
	if err := m.enterRoot(req.Run); err != nil {
		return reply{}, err
	}
	return runCommands(req.Run)
}

func servePack(req *request) (reply, error) {
	signal.Ignore(syscall.SIGPIPE) // get EPIPE from writes to mksquashfs instead
	if req.Pack.Clean {
		if err := cleanUpper(req.Pack.Uppers[0], req.Pack.Install); err != nil {
			return reply{}, err
		}
	}
	low, err := mountReadOnly(req.Stack, req.Userns)
	if err != nil {
		return reply{}, err
	}
	return packLayer(req.Pack, low, req.Userns)
}

func lastLine(b []byte) string {
	s := strings.TrimSpace(string(b))
	return s[strings.LastIndexByte(s, '\n')+1:]
}

// usernsMain waits for a byte on fd 5, which signals that its IDs are mapped, and then re-executes.
// Only an exec as the mapped root grants the namespace's capabilities.
func usernsMain() error {
	gate := os.NewFile(5, "gate")
	if _, err := gate.Read(make([]byte, 1)); err != nil {
		return fmt.Errorf("no user ID mapping: %w", err)
	}
	if err := gate.Close(); err != nil {
		return err
	}
	err := syscall.Exec("/proc/self/exe", append([]string{brokerName}, os.Args[1:]...), os.Environ())
	return replyForHelper(fmt.Errorf("start the sandbox again as root of its namespace: %w", err))
}

// brokerMain starts one helper as root of the user namespace, and kills the helper on SIGTERM.
func brokerMain() error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	network := len(os.Args) > 1 && os.Args[1] == networkArg
	cmd := helperCommand(ctx, network, true)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.ExtraFiles = []*os.File{os.NewFile(3, "request"), os.NewFile(4, "reply")}
	err := runLocked(cmd)
	if err != nil && cmd.Process == nil && ctx.Err() == nil {
		// Ubuntu 24.04 allows creating a user namespace, but nothing inside it.
		return replyForHelper(fmt.Errorf("make the sandbox's namespaces: %w", err))
	}
	return err
}

func replyForHelper(err error) error {
	if eerr := json.NewEncoder(os.NewFile(4, "reply")).Encode(reply{Kind: kindHost, Error: err.Error()}); eerr != nil {
		return errors.Join(err, eerr)
	}
	return nil
}

const networkArg = "network"

// helperCommand returns the command that starts a helper, in new namespaces if privileged.
func helperCommand(ctx context.Context, network, privileged bool) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "/proc/self/exe")
	cmd.Args = []string{helperName}
	cmd.Env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "GOTRACEBACK=none"}
	if v, ok := os.LookupEnv("GORACE"); ok { // tests with the race detector configure how helpers exit
		cmd.Env = append(cmd.Env, "GORACE="+v)
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	if privileged {
		cmd.SysProcAttr.Cloneflags = syscall.CLONE_NEWNS | syscall.CLONE_NEWPID | syscall.CLONE_NEWIPC | syscall.CLONE_NEWUTS | unix.CLONE_NEWCGROUP
		if !network {
			cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWNET
		}
	}
	return cmd
}

// runLocked stays on one OS thread, because the parent-death signal follows the thread.
func runLocked(cmd *exec.Cmd) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	return cmd.Run()
}

// runCommands is PID 1 of a step. It runs the commands with few capabilities, then kills remaining
// processes and undoes the loans.
func runCommands(r *runRequest) (rep reply, err error) {
	loans, err := lendToStep(r)
	if err != nil {
		return rep, errors.Join(err, loans.undoAll())
	}
	homes := homesOf(r.Users)
	who, err := enterAccount(r, homes)
	if err != nil {
		return rep, errors.Join(err, loans.undoAll())
	}
	r.Env = mergeEnv(r.Env, r.SecretEnv)
	for _, d := range append(r.Mkdirs, r.Dir) {
		if err := mkdirAllOwned(d, homes); err != nil {
			return rep, errors.Join(&inputError{d, "WORKDIR " + d + ": " + err.Error()}, loans.undoAll())
		}
	}
	if err := loans.attachMounts(r.Mounts, r.Dir); err != nil {
		return rep, errors.Join(err, loans.undoAll())
	}
	if err := dropPrivileges(r.Docker); err != nil {
		return rep, errors.Join(err, loans.undoAll())
	}
	if err = runAll(r, who, &rep); err == nil && rep.ExitCode == 0 && !r.Install && !r.Docker {
		rep.Warnings = lostFiles(r)
	}
	return rep, errors.Join(err, killRest(), loans.undoAll())
}

func runAll(r *runRequest, who *syscall.Credential, rep *reply) (err error) {
	if r.Lock != nil {
		return installLocked(r, rep)
	}
	for i, argv := range r.Commands {
		if i > 0 && i == len(r.Commands)-1 && len(r.Packages) > 0 {
			if err := findPackages(r, rep); err != nil || rep.ExitCode != 0 {
				return err
			}
		}
		if rep.ExitCode, err = runOne(argv, r.Env, r.Dir, os.Stdout, who); rep.ExitCode != 0 || err != nil {
			return err
		}
	}
	return nil
}

// keptCaps is what package installation needs, and nothing that reaches out of
// the sandbox: no mknod, no ptrace, no raw sockets, no mounts.
var keptCaps = []uintptr{
	unix.CAP_CHOWN, unix.CAP_DAC_OVERRIDE, unix.CAP_FOWNER, unix.CAP_FSETID, unix.CAP_KILL, unix.CAP_SETGID,
	unix.CAP_SETUID, unix.CAP_NET_BIND_SERVICE, unix.CAP_SYS_CHROOT, unix.CAP_SETFCAP, unix.CAP_AUDIT_WRITE,
}

// dropPrivileges bounds the capabilities of all commands. If set-uid programs such as sudo are
// allowed, they gain no more than a step that runs as root has.
func dropPrivileges(allowSetUID bool) error {
	for c := uintptr(0); c <= 63; c++ {
		if slices.Contains(keptCaps, c) {
			continue
		}
		err := unix.Prctl(unix.PR_CAPBSET_DROP, c, 0, 0, 0)
		if errors.Is(err, unix.EINVAL) {
			break // past the kernel's last capability
		}
		if err != nil {
			return fmt.Errorf("%w: drop capability %d: %w", errHost, c, err)
		}
	}
	if !allowSetUID {
		if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
			return fmt.Errorf("%w: no_new_privs: %w", errHost, err)
		}
	}
	for which, n := range map[int]uint64{unix.RLIMIT_CORE: 0, unix.RLIMIT_NOFILE: 65536} {
		var cur unix.Rlimit
		if err := unix.Getrlimit(which, &cur); err != nil {
			return err
		}
		lim := unix.Rlimit{Cur: min(n, cur.Max), Max: min(n, cur.Max)}
		if err := unix.Setrlimit(which, &lim); err != nil {
			return err
		}
	}
	return nil
}

// runOne runs one command, as root if who is nil. As PID 1 it also reaps orphans.
func runOne(argv, env []string, dir string, stdout *os.File, who *syscall.Credential) (exit int, err error) {
	path, err := lookPath(argv[0], env, dir)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 127, nil
	}
	null, err := os.Open("/dev/null")
	if err != nil {
		return 0, err
	}
	defer null.Close()
	pid, err := syscall.ForkExec(path, argv, &syscall.ProcAttr{
		Dir: dir, Env: env, Files: []uintptr{null.Fd(), stdout.Fd(), 2}, Sys: &syscall.SysProcAttr{Credential: who},
	})
	if errors.Is(err, fs.ErrNotExist) && unix.Access(path, unix.F_OK) == nil {
		err = errors.New("its interpreter is not in the image; a script may have Windows line endings, and a program may need another C library")
	}
	if errors.Is(err, fs.ErrPermission) && who != nil && who.Uid != 0 {
		fmt.Fprintf(os.Stderr, "USER may not run %s in %s: %v\n", argv[0], dir, err)
		return 126, nil
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", argv[0], err)
		return 126, nil
	}
	for {
		var st unix.WaitStatus
		got, err := unix.Wait4(-1, &st, 0, nil)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return 0, fmt.Errorf("wait: %w", err)
		}
		if got != pid {
			continue
		}
		if st.Signaled() {
			return 128 + int(st.Signal()), nil
		}
		return st.ExitStatus(), nil
	}
}

func killRest() error {
	if err := unix.Kill(-1, unix.SIGKILL); errors.Is(err, unix.ESRCH) {
		return nil
	} else if err != nil {
		return fmt.Errorf("end background processes: %w", err)
	}
	for {
		_, err := unix.Wait4(-1, nil, 0, nil)
		switch {
		case errors.Is(err, unix.ECHILD):
			return nil
		case err != nil && !errors.Is(err, unix.EINTR):
			return fmt.Errorf("end background processes: %w", err)
		}
	}
}

// lookPath is exec.LookPath for another process's environment.
func lookPath(name string, env []string, dir string) (string, error) {
	if strings.Contains(name, "/") {
		return name, nil
	}
	for i := len(env) - 1; i >= 0; i-- {
		list, ok := strings.CutPrefix(env[i], "PATH=")
		if !ok {
			continue
		}
		for _, d := range filepath.SplitList(list) {
			if !filepath.IsAbs(d) {
				d = filepath.Join(dir, d)
			}
			p := filepath.Join(d, name)
			if st, err := os.Stat(p); err == nil && st.Mode().IsRegular() && st.Mode()&0o111 != 0 {
				return p, nil
			}
		}
		break
	}
	return "", fmt.Errorf("%s: not found in the image", name)
}
