package guest

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/sandboxwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// withdrawTime lets the swarm learn that this guest is not ready, before its programs are frozen.
const withdrawTime = 2 * time.Second

func (a *agent) runBuiltIn(ctx context.Context, argv []string) (isBuiltIn bool, _ error) {
	switch {
	case len(argv) == 3 && argv[0] == guestwire.GrowDiskName:
		defer a.refreshStatus()
		return true, fillGrownDisk(ctx, argv[1], argv[2])
	case len(argv) == 1 && argv[0] == guestwire.SleepName:
		defer a.output.ForgetSent() // the same shim goes on with its log
		return true, a.forEachDisk(syncFolder)
	case len(argv) == 2 && argv[0] == guestwire.WakeName:
		now, err := time.Parse(time.RFC3339Nano, argv[1])
		if err == nil {
			err = StepClock(now)
		}
		return true, err
	}
	return false, nil
}

func (a *agent) ServeExec(ctx context.Context, req guestwire.ExecRequest, stream net.Conn) {
	out := guestwire.NewFrameWriter(stream)
	if slices.Equal(req.Argv, guestwire.SyncVolumesCommand()) { // faster than starting a program
		code := 0
		if err := a.prepareCopy(); err != nil {
			code = 1
			a.log.Warn("cannot prepare the disks for a copy", "err", err)
		}
		_ = out.SendExit(code)
		return
	}
	if isBuiltIn, err := a.runBuiltIn(ctx, req.Argv); isBuiltIn {
		if err != nil {
			_ = out.SendError(err) // the host may have stopped waiting
		} else {
			_ = out.SendExit(0)
		}
		return
	}
	if a.services.Load().ServeExec(req, stream) || !behindGate && a.jobs.Serve(ctx, req, stream, a.startJob) {
		return
	}
	if req.Argv[0] == guestwire.FindConflictsName {
		_ = a.serveConflicts(stream, out) // the client may be gone
		return
	}
	if req.Argv[0] == guestwire.WrittenName {
		_ = a.serveWritten(out) // the client may be gone
		return
	}
	if req.Argv[0] == sandboxwire.Program && !behindGate {
		a.serveSandbox(ctx, stream)
		return
	}
	if slices.Contains(req.Env, guestwire.WithdrawEnv) {
		a.updateCondition(func(c *condition) { c.withdrawn++ })
		defer a.updateCondition(func(c *condition) { c.withdrawn-- })
		if !wakeup.Sleep(ctx, withdrawTime) {
			return
		}
	}
	start := a.startExec
	if req.Task != "" {
		task, err := a.claimTask(req.Task)
		if err != nil {
			_ = out.Send(guestwire.FrameError, []byte(err.Error())) // as below
			return
		}
		defer task.scheduleAbandon()
		start = func(req guestwire.ExecRequest) (*execSession, error) { return a.startTask(task, req) }
	}
	s, err := start(req)
	if err != nil {
		// If the write fails, the client is gone and needs no reason.
		if req.Codes {
			_ = out.Send(guestwire.FrameCode, []byte(codes.Of(err)))
		}
		_ = out.SendError(err)
		return
	}
	if s.offered = req.OfferStdin && !s.tty; s.offered {
		_ = out.SendTaken(0) // readInput notices a client that is gone
	}
	gone, input := make(chan struct{}), guestwire.NewStdinQueue()
	go func() {
		defer panics.Contain(panics.Guest, nil)
		defer close(gone)
		s.readInput(stream, input)
	}()
	go s.feedStdin(input, out)
	code := s.copyOutput(ctx, out, gone)
	_ = out.SendExit(code)
	s.close()
}

type execSession struct {
	pid    int
	exited <-chan syscall.WaitStatus
	stdin  *os.File // pipe, or the terminal
	// outputs are the command's output files, by the frame type that carries them.
	outputs map[guestwire.FrameType]*os.File
	tty     bool
	offered bool // see ExecRequest.OfferStdin
}

func (a *agent) startExec(req guestwire.ExecRequest) (*execSession, error) {
	cmd, err := a.sessionCommand(req)
	if err != nil {
		return nil, err
	}
	return a.startSession(cmd, req)
}

func (a *agent) startSession(cmd process.Command, req guestwire.ExecRequest) (*execSession, error) {
	if req.TTY {
		return a.startTTY(cmd, req.Size)
	}
	return a.startPipes(cmd)
}

func (a *agent) startPipes(cmd process.Command) (*execSession, error) {
	var ends [3][2]*os.File // reader, writer
	closeAll := func(side ...int) {
		for _, e := range ends {
			for _, i := range side {
				if e[i] != nil {
					e[i].Close()
				}
			}
		}
	}
	for i := range ends {
		r, w, err := os.Pipe()
		if err != nil {
			closeAll(0, 1)
			return nil, err
		}
		ends[i] = [2]*os.File{r, w}
	}
	cmd.Files = []*os.File{ends[0][0], ends[1][1], ends[2][1]}
	pid, exited, err := a.procs.Start(cmd)
	if err != nil {
		closeAll(0, 1)
		return nil, err
	}
	for _, f := range cmd.Files {
		f.Close()
	}
	return &execSession{pid: pid, exited: exited, stdin: ends[0][1],
		outputs: map[guestwire.FrameType]*os.File{guestwire.FrameStdout: ends[1][0], guestwire.FrameStderr: ends[2][0]}}, nil
}

func (a *agent) startTTY(cmd process.Command, size guestwire.WindowSize) (*execSession, error) {
	master, slave, err := process.OpenTerminal()
	if err != nil {
		return nil, err
	}
	if size.Rows > 0 && size.Cols > 0 {
		if err := setWindow(master, size); err != nil {
			return nil, errors.Join(err, master.Close(), slave.Close())
		}
	}
	if err := slave.Chown(cmd.As.UID, -1); err != nil {
		return nil, errors.Join(err, master.Close(), slave.Close())
	}
	if login.LookupVariable(cmd.Env, "TERM") == "" {
		cmd.Env = append(cmd.Env, "TERM=xterm-256color")
	}
	cmd.Files, cmd.TTY = []*os.File{slave, slave, slave}, true
	pid, exited, err := a.procs.Start(cmd)
	slave.Close()
	if err != nil {
		master.Close()
		return nil, err
	}
	return &execSession{pid: pid, exited: exited, stdin: master, tty: true,
		outputs: map[guestwire.FrameType]*os.File{guestwire.FrameStdout: master}}, nil
}

func setWindow(f *os.File, s guestwire.WindowSize) error {
	return withDescriptor(f, func(fd int) error {
		return unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Row: s.Rows, Col: s.Cols})
	})
}

// withDescriptor calls do with f's descriptor. Unlike f.Fd it leaves f in the poller, so that Close
// still interrupts a blocked read.
func withDescriptor(f syscall.Conn, do func(fd int) error) error {
	conn, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var inner error
	if err := conn.Control(func(fd uintptr) { inner = do(int(fd)) }); err != nil {
		return err
	}
	return inner
}

// readInput handles the client's frames. It blocks only on the stream, to notice its end.
func (s *execSession) readInput(stream io.Reader, input *guestwire.StdinQueue) {
	defer input.EndInput()
	for first := true; ; first = false {
		t, payload, err := guestwire.ReadFrame(stream)
		if err != nil {
			return
		}
		switch t {
		case guestwire.FrameStdin:
			if !input.Enqueue(payload) {
				return
			}
		case guestwire.FrameEOF:
			if !s.tty && !(s.offered && first) {
				input.EndInput()
			}
		case guestwire.FrameResize:
			if s.tty {
				_ = setWindow(s.stdin, guestwire.DecodeSize(payload))
			}
		case guestwire.FrameSignal:
			if sig := syscall.Signal(payload[0]); sig > 0 && sig < 32 {
				process.KillGroup(s.pid, sig)
			}
		default:
			return
		}
	}
}

// feedStdin writes the input to the command. It returns when the input ends, or after close.
func (s *execSession) feedStdin(input *guestwire.StdinQueue, out *guestwire.FrameWriter) {
	defer panics.Contain(panics.Guest, nil)
	if s.offered && !s.feedOffer(input, out) {
		return
	}
	input.CopyTo(s.stdin, out.SendTaken)
	if !s.tty {
		s.stdin.Close()
	}
}

// copyOutput sends the command's output until the command has ended and the output is drained. It
// returns the exit code. If the client disconnects, the command gets SIGHUP.
func (s *execSession) copyOutput(ctx context.Context, out *guestwire.FrameWriter, gone <-chan struct{}) int {
	var copies sync.WaitGroup
	for t, f := range s.outputs {
		copies.Go(func() { copyFrames(out, t, f) })
	}
	copied := make(chan struct{})
	go func() {
		copies.Wait()
		close(copied)
	}()
	var status syscall.WaitStatus
	select {
	case status = <-s.exited:
	case <-gone:
		process.KillGroup(s.pid, syscall.SIGHUP)
		status = process.StopGroup(s.pid, s.exited, syscall.SIGTERM, 2*time.Second)
	case <-ctx.Done():
		status = process.StopGroup(s.pid, s.exited, syscall.SIGTERM, 2*time.Second)
	}
	for _, f := range s.outputs {
		_ = f.SetReadDeadline(time.Now().Add(outputSilence)) // cannot fail: pipes and terminals are in the poller
	}
	select {
	case <-copied:
	case <-gone:
	}
	return process.ExitCode(status)
}

// outputSilence ends the output of a command that has exited. The end of file may never come,
// because a child in the background can keep the pipe open.
const outputSilence = 100 * time.Millisecond

// copyFrames sends f's data as frames, until the end of file. Once f has a read deadline, it also
// ends when f is empty and has been silent. Only this goroutine can know that nothing is left to
// send, however long it was kept from running.
func copyFrames(out *guestwire.FrameWriter, t guestwire.FrameType, f *os.File) {
	buf, silent := make([]byte, guestwire.MaxFrame), true
	for {
		n, err := f.Read(buf)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			if silent && !isReadable(f) {
				return
			}
			silent, err = true, f.SetReadDeadline(time.Now().Add(outputSilence))
		}
		if n > 0 {
			silent, err = false, out.Send(t, buf[:n])
		}
		if err != nil {
			return // end of file, EIO from a terminal that nobody has open, or a client that is gone
		}
	}
}

// isReadable also sees the bytes that are still on their way through a terminal, unlike countUnread.
func isReadable(f *os.File) (readable bool) {
	err := withDescriptor(f, func(fd int) error {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		readable = n > 0
		return err
	})
	return readable || errors.Is(err, unix.EINTR)
}

// countUnread returns the number of bytes that wait in a pipe or terminal.
func countUnread(f *os.File) (unread int, err error) {
	err = withDescriptor(f, func(fd int) (err error) {
		unread, err = unix.IoctlGetInt(fd, unix.TIOCINQ)
		return err
	})
	return unread, err
}

func (s *execSession) close() {
	s.stdin.Close()
	for _, f := range s.outputs {
		f.Close()
	}
}

// feedOffer writes the client's offer to the command. It returns false if the command ends without
// reading from it.
func (s *execSession) feedOffer(input *guestwire.StdinQueue, out *guestwire.FrameWriter) bool {
	offer := input.AwaitChunk()
	if offer == nil {
		return true
	}
	if _, err := s.stdin.Write(offer); err != nil {
		return false
	}
	// The kernel does not tell a writer that its pipe was read, unless the pipe was full.
	for pause := time.Millisecond; ; pause = min(2*pause, 200*time.Millisecond) {
		unread, err := countUnread(s.stdin)
		if err != nil { // the session is closed
			return false
		}
		if unread < len(offer) {
			return out.SendTaken(input.ReleaseChunk(offer)) == nil
		}
		time.Sleep(pause)
	}
}
