package proc

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// node is one host of the swarm, and its daemon while that runs.
type node struct {
	i    int
	h    *host
	args []string // of the daemon
	env  []string
	log  string // the file that all its daemons log to
	*client

	key  stmt.Key
	cmd  *exec.Cmd     // nil: no daemon runs
	done chan struct{} // closed when it has ended
	// The faults that apply to it.
	killed       bool // its daemon is expected to end
	gone         bool // for good
	stopped      bool // its daemon is stopped
	asleep       bool // its VMs are stopped too
	isDraining   bool
	poweredOffAt time.Time // the last powerOff
	ready        bool      // the daemon has reported ready
	survivingVMs []int     // VMs that ran when its daemon was killed, and must survive
	clockOffset  time.Duration
	isErased     bool    // it waits to be installed again
	loss         float64 // of its packets, in both directions
	diskFault    string  // empty if its disk works
	hadDiskFault bool    // its disk had a fault at some time since the daemon started
}

type daemonEvent struct {
	n     *node
	of    *exec.Cmd
	ready bool  // false: it has ended
	err   error // the result of Wait
}

func (n *node) nodeDir() string { return n.h.path(fmt.Sprint("node", n.i)) }

func (n *node) startDaemon(tell chan<- daemonEvent) (err error) {
	log, err := os.OpenFile(n.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, log.Close()) }() // the daemon has its own descriptor
	// ip execs the daemon, so the process is the daemon's.
	cmd := exec.Command("ip", append([]string{"netns", "exec", n.h.namespaceOf(n.i)}, n.args...)...)
	cmd.Env, cmd.Stderr, cmd.Dir = n.env, log, n.h.dir
	// Keep the terminal's signals away from the daemons.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	done := make(chan struct{})
	n.cmd, n.done, n.killed, n.ready, n.hadDiskFault = cmd, done, false, false, n.diskFault != ""
	go func() {
		said := false
		for sc := bufio.NewScanner(io.LimitReader(out, 1<<20)); sc.Scan(); {
			if !said && strings.HasPrefix(sc.Text(), "ready ") {
				said = true
				tell <- daemonEvent{n: n, of: cmd, ready: true}
			}
		}
		err := cmd.Wait()
		close(done)
		tell <- daemonEvent{n: n, of: cmd, err: err}
	}()
	return nil
}

// applyEvent processes an event, and reports whether a daemon ended unexpectedly.
func (n *node) applyEvent(h daemonEvent) (ended bool) {
	switch {
	case n.cmd != h.of:
		return false // of an earlier daemon
	case h.ready:
		n.ready = true
		return false
	}
	n.cmd, n.ready, n.stopped, n.asleep = nil, false, false, false
	return !n.killed
}

func (n *node) isUp() bool { return n.cmd != nil && n.ready && !n.stopped && !n.killed }

func (n *node) isWell() bool { return n.isUp() && n.diskFault == "" && n.loss == 0 }

func (n *node) signalDaemon(s syscall.Signal) error {
	if n.cmd == nil {
		return nil
	}
	if err := n.cmd.Process.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("signal n%d: %w", n.i, err)
	}
	return nil
}

func (n *node) killDaemon() error {
	if n.cmd == nil {
		return nil
	}
	n.killed = true
	if err := n.signalDaemon(syscall.SIGKILL); err != nil {
		return err
	}
	<-n.done
	return nil
}

const endLimit = 2 * time.Minute

func (n *node) shutDownDaemon() error {
	if n.cmd == nil {
		return nil
	}
	n.killed = true
	if err := n.signalDaemon(syscall.SIGTERM); err != nil {
		return err
	}
	if !wakeup.WaitAtMost(endLimit, n.done) {
		return errors.Join(fmt.Errorf("n%d has not ended %v after SIGTERM", n.i, endLimit), n.killDaemon())
	}
	if code := n.cmd.ProcessState.ExitCode(); code != 0 {
		return fmt.Errorf("n%d ended with %d after SIGTERM: %s", n.i, code, n.logTail())
	}
	return nil
}

func (n *node) setStopped(on bool) error {
	if n.cmd == nil {
		return nil
	}
	s := syscall.SIGCONT
	if on {
		s = syscall.SIGSTOP
	}
	n.stopped = on
	return n.signalDaemon(s)
}

func (n *node) logTail() string {
	const most, lines = 4096, 3
	raw, err := os.ReadFile(n.log)
	if err != nil {
		return err.Error()
	}
	all := bytes.Split(bytes.TrimSpace(raw[max(0, len(raw)-most):]), []byte("\n"))
	return string(bytes.Join(all[max(0, len(all)-lines):], []byte("\n")))
}
