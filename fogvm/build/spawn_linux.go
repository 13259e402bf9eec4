package build

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"os/user"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// An inputError is a mistake that the Formfile's author can fix. at identifies the word: atChown,
// atChownGroup, the path of a WORKDIR, or "" for the instruction's last word.
type inputError struct{ at, msg string }

func (e *inputError) Error() string { return e.msg }

const (
	atChown      = "--chown"
	atChownGroup = "--chown of a group"
)

func inputErrorf(format string, args ...any) error {
	return &inputError{msg: fmt.Sprintf(format, args...)}
}

// A spawner starts helpers: directly if we are root, otherwise as root of a user namespace.
type spawner struct {
	userns bool
	uids   idRange
	gids   idRange
}

// An idRange is a user's line in /etc/subuid or /etc/subgid.
type idRange struct{ start, count int }

func newSpawner() (*spawner, error) {
	// An inherited descriptor of a host directory would be a way out of the sandbox.
	if err := unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC); err != nil {
		return nil, fmt.Errorf("%w: mark inherited files: %w", ErrUnsupported, err)
	}
	if os.Geteuid() == 0 {
		return &spawner{}, nil
	}
	s := &spawner{userns: true}
	for _, tool := range []string{"newuidmap", "newgidmap"} {
		if _, err := exec.LookPath(tool); err != nil {
			return nil, fmt.Errorf("%w: %s is missing: install the package uidmap, or build as root", ErrUnsupported, tool)
		}
	}
	me, err := user.Current()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnsupported, err)
	}
	if s.uids, err = subRange("/etc/subuid", me); err == nil {
		s.gids, err = subRange("/etc/subgid", me)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w; run: usermod --add-subuids 100000-165535 --add-subgids 100000-165535 %s", ErrUnsupported, err, me.Username)
	}
	return s, nil
}

func subRange(file string, me *user.User) (idRange, error) {
	f, err := os.Open(file)
	if err != nil {
		return idRange{}, err
	}
	defer f.Close()
	for sc := bufio.NewScanner(f); sc.Scan(); {
		fields := strings.Split(sc.Text(), ":")
		if len(fields) != 3 || fields[0] != me.Username && fields[0] != me.Uid {
			continue
		}
		start, serr := strconv.Atoi(fields[1])
		count, cerr := strconv.Atoi(fields[2])
		if serr == nil && cerr == nil && count >= 65535 {
			return idRange{start, count}, nil
		}
	}
	return idRange{}, fmt.Errorf("%s has no range of 65535 for %s", file, me.Username)
}

// A helperCall is one helper's request and its standard streams, any of which may be nil.
type helperCall struct {
	req     request
	network bool // share the host's network
	stdin   *os.File
	stdout  io.Writer
	stderr  io.Writer
}

// maxReply limits a helper's reply. Only the helper can write it.
const maxReply = 1 << 20

// killDelay is how long a cancelled broker may take to end its helper.
const killDelay = 10 * time.Second

// runHelper runs a helper until it exits. By then all its processes and mounts are gone.
func (s *spawner) runHelper(ctx context.Context, c helperCall) (reply, error) {
	// The helper gets its death signal when this thread ends.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	c.req.Userns = s.userns
	body, err := json.Marshal(c.req)
	if err != nil {
		return reply{}, err
	}
	reqR, reqW, err := os.Pipe()
	if err != nil {
		return reply{}, err
	}
	defer reqW.Close()
	defer reqR.Close()
	repR, repW, err := os.Pipe()
	if err != nil {
		return reply{}, err
	}
	defer repR.Close()
	defer repW.Close()

	cmd, gate, err := s.newCommand(ctx, c.network)
	if err != nil {
		return reply{}, err
	}
	stderr := &tailBuffer{}
	cmd.ExtraFiles = append([]*os.File{reqR, repW}, cmd.ExtraFiles...)
	if c.stdin != nil {
		cmd.Stdin = c.stdin
	}
	cmd.Stdout, cmd.Stderr = c.stdout, c.stderr
	if c.stderr == nil {
		cmd.Stderr = stderr
	}
	cmd.WaitDelay = killDelay
	if err := cmd.Start(); err != nil {
		gate.close()
		return reply{}, fmt.Errorf("%w: start the sandbox: %w", ErrUnsupported, err)
	}
	reqR.Close()
	repW.Close()
	if err := gate.open(ctx, s, cmd.Process.Pid); err != nil {
		return reply{}, errors.Join(err, cmd.Process.Kill(), ignoreExit(cmd.Wait()))
	}
	// This fails if the helper dies early, which Wait reports.
	go func() {
		_, _ = reqW.Write(body)
		_ = reqW.Close()
	}()
	var rep reply
	decodeErr := json.NewDecoder(io.LimitReader(repR, maxReply)).Decode(&rep)
	repR.Close() // a helper that writes more must not block
	waitErr := cmd.Wait()
	if ctx.Err() != nil {
		return reply{}, ctx.Err()
	}
	if decodeErr != nil || waitErr != nil {
		return reply{}, fmt.Errorf("the sandbox died: %w: %s", errors.Join(waitErr, decodeErr), lastLine([]byte(stderr.String())))
	}
	return rep, s.replyError(rep)
}

func ignoreExit(err error) error {
	if _, exited := errors.AsType[*exec.ExitError](err); exited {
		return nil
	}
	return err
}

func (s *spawner) replyError(rep reply) error {
	switch {
	case rep.Error == "":
		return nil
	case rep.Kind == kindContext:
		return &inputError{rep.At, rep.Error}
	case rep.Kind == kindHost && s.userns:
		return fmt.Errorf("%w: %s: %s", ErrUnsupported, rep.Error, usernsRemedy(apparmorSwitch))
	case rep.Kind == kindHost:
		return fmt.Errorf("%w: %s", ErrUnsupported, rep.Error)
	}
	return errors.New(rep.Error)
}

// apparmorSwitch is 1 where AppArmor lets only programs with a profile do anything in
// a user namespace, as on Ubuntu 24.04.
const apparmorSwitch = "/proc/sys/kernel/apparmor_restrict_unprivileged_userns"

func usernsRemedy(file string) string {
	if b, err := os.ReadFile(file); err == nil && strings.TrimSpace(string(b)) == "1" {
		return "AppArmor restricts user namespaces here (kernel.apparmor_restrict_unprivileged_userns); " +
			"install the profile for form, by Formation's package or scripts/setup.sh, or build as root"
	}
	return "this system restricts user namespaces; build as root"
}

// An idMapGate blocks a process until its user IDs are mapped. As root it is the zero value.
type idMapGate struct{ r, w *os.File }

func (g idMapGate) close() {
	if g.r != nil {
		g.r.Close()
		g.w.Close()
	}
}

func (g idMapGate) open(ctx context.Context, s *spawner, pid int) error {
	if g.r == nil {
		return nil
	}
	defer g.close()
	maps := []struct {
		tool string
		own  int
		sub  idRange
	}{{"newuidmap", os.Getuid(), s.uids}, {"newgidmap", os.Getgid(), s.gids}}
	for _, m := range maps {
		out, err := exec.CommandContext(ctx, m.tool, strconv.Itoa(pid), "0", strconv.Itoa(m.own), "1", "1", strconv.Itoa(m.sub.start), strconv.Itoa(m.sub.count)).
			CombinedOutput()
		if err != nil {
			return fmt.Errorf("%w: %s: %w: %s", ErrUnsupported, m.tool, err, lastLine(out))
		}
	}
	_, err := g.w.Write([]byte{1})
	return err
}

func (s *spawner) newCommand(ctx context.Context, network bool) (*exec.Cmd, idMapGate, error) {
	if !s.userns {
		return helperCommand(ctx, network, true), idMapGate{}, nil
	}
	cmd := helperCommand(ctx, network, false)
	cmd.Args = []string{usernsName}
	if network {
		cmd.Args = append(cmd.Args, networkArg)
	}
	cmd.SysProcAttr.Cloneflags = syscall.CLONE_NEWUSER
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	r, w, err := os.Pipe()
	if err != nil {
		return nil, idMapGate{}, err
	}
	cmd.ExtraFiles = []*os.File{r}
	return cmd, idMapGate{r, w}, nil
}
