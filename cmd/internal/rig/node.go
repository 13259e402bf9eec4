// Package rig runs the real programs for end-to-end tests and benchmarks: nodes that reach no other network, and owners
// with homes of their own.
package rig

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// NodeConfig says how to run one formd.
type NodeConfig struct {
	Program           string
	Data, Socket, Log string   // paths; a later run appends to the log
	Listen            []string // multiaddrs; see ListenAt
	Flags             []string
	// Command prepares the process, for example in a network namespace. It must exec formd itself.
	Command func(argv ...string) *exec.Cmd
}

// Node is one run of formd.
type Node struct {
	NodeConfig
	Peer    string   // its peer ID
	Addrs   []string // where it listens, with that ID
	Process *os.Process
	Gone    <-chan struct{} // closed when the process has ended
}

// ErrEnded means that formd has ended before it was ready.
var ErrEnded = errors.New("formd ended before it was ready")

const readyLimit = 2 * time.Minute

// StartNode returns when formd is ready. After an error, it has ended.
func StartNode(cfg NodeConfig) (*Node, error) {
	argv := []string{cfg.Program, "run", "--data", cfg.Data, "--api", "unix://" + cfg.Socket, "--web", "off", "--no-mdns", "--no-portmap", "--mesh", "off"}
	for _, address := range cfg.Listen {
		argv = append(argv, "--listen", address)
	}
	log, err := os.OpenFile(cfg.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd := cfg.Command(slices.Concat(argv, cfg.Flags)...)
	cmd.Stderr = log
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, err
	}
	gone, ready := make(chan struct{}), make(chan string, 1)
	n := &Node{NodeConfig: cfg, Process: cmd.Process, Gone: gone}
	go func() {
		defer close(gone)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			if strings.HasPrefix(lines.Text(), "ready ") {
				ready <- lines.Text()
			}
		}
		_ = cmd.Wait() // the callers end it themselves, also by signals
	}()
	select {
	case line := <-ready:
		n.readReadyLine(line)
		return n, nil
	case <-gone:
		return nil, fmt.Errorf("%s: %w:\n%s", cfg.Data, ErrEnded, LogTail(cfg.Log))
	case <-time.After(readyLimit):
		return nil, errors.Join(fmt.Errorf("%s: formd was not ready within %v:\n%s", cfg.Data, readyLimit, LogTail(cfg.Log)), n.End(syscall.SIGKILL))
	}
}

func (n *Node) readReadyLine(line string) {
	for word := range strings.FieldsSeq(line) {
		switch key, value, _ := strings.Cut(word, "="); key {
		case "peer":
			n.Peer = value
		case "listen":
			n.Addrs = strings.Split(value, ",")
		}
	}
}

// End sends formd a signal, unless it has ended, and waits for its end.
func (n *Node) End(signal syscall.Signal) error {
	if err := n.Process.Signal(signal); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	<-n.Gone
	return nil
}

// Crash kills formd and every other process that uses a file below dir, such as its shims and their QEMUs.
func (n *Node) Crash(dir string) error {
	if err := n.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	pids, err := FindProcesses(dir, "")
	for _, pid := range pids {
		if failure := syscall.Kill(pid, syscall.SIGKILL); !errors.Is(failure, syscall.ESRCH) {
			err = errors.Join(err, failure)
		}
	}
	<-n.Gone
	return err
}

// LogTail returns the end of a log, or why it cannot be read.
func LogTail(path string) string {
	text, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	return string(text[max(0, len(text)-4000):])
}

// ListenAt returns the addresses of both transports at one port.
func ListenAt(ip, port string) []string {
	return []string{"/ip4/" + ip + "/tcp/" + port, "/ip4/" + ip + "/udp/" + port + "/quic-v1"}
}

var portsTried atomic.Int32

// FindLastingPort returns a free port below those that Linux gives to outgoing connections. So none of them
// takes it while its node is down.
func FindLastingPort() (string, error) {
	const first, count = 20_000, 12_000
	for range count {
		port := strconv.Itoa(first + (os.Getpid()*499+int(portsTried.Add(1)))%count)
		if l, err := net.Listen("tcp", "127.0.0.1:"+port); err == nil {
			return port, l.Close()
		}
	}
	return "", errors.New("no port is free")
}
