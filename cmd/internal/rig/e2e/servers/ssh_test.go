//go:build e2e && linux

package servers

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// TestMain makes the test's program the laptop's ssh: the real one, with the lab's configuration.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) != "ssh" {
		os.Exit(m.Run())
	}
	args := append([]string{"/usr/bin/ssh", "-F", os.Getenv("LAB") + "/ssh_config"}, os.Args[1:]...)
	var err error
	if log := os.Getenv("INTERRUPTED"); log == "" || strings.Contains(strings.Join(args, " "), " -G ") {
		err = syscall.Exec(args[0], args, os.Environ())
	} else {
		err = interruptNextStep(args, log)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "ssh:", err)
		os.Exit(255)
	}
}

var stepStart = regexp.MustCompile(`(?m)^# step (\w+)$`)

// interruptNextStep runs ssh until form begins a step that the log does not list. It then adds the step to the
// log, and kills form and ssh. The server has then got the step's script, and a part of its input.
func interruptNextStep(args []string, log string) error {
	done, _ := os.ReadFile(log) // the first run has none
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	ssh := exec.Command(args[0], args[1:]...)
	ssh.Stdin, ssh.Stdout, ssh.Stderr = r, os.Stdout, os.Stderr
	if err := ssh.Start(); err != nil {
		return err
	}
	os.Stdout.Close()
	for chunk := make([]byte, 1<<20); ; {
		n, err := os.Stdin.Read(chunk)
		if err == io.EOF {
			w.Close()
			return ssh.Wait()
		} else if _, err = w.Write(chunk[:n]); err != nil {
			return err
		}
		found := stepStart.FindSubmatch(chunk[:n])
		if found == nil {
			continue
		}
		step := string(found[1])
		if bytes.Contains(chunk[:n], []byte(".car'\n")) {
			step += "(base)"
		}
		if strings.Contains(" "+string(done), " "+step+" ") {
			continue
		}
		if strings.HasPrefix(step, "upload") {
			if _, err := io.CopyN(w, os.Stdin, 100); err != nil {
				return err
			}
		}
		if err := os.WriteFile(log, append(done, step+" "...), 0o600); err != nil {
			return err
		}
		if err := syscall.Kill(os.Getppid(), syscall.SIGKILL); err != nil {
			return err
		}
		for left := 1; left > 0 && err == nil; unix.Poll(nil, 5) { // until ssh has read everything
			left, err = unix.IoctlGetInt(int(r.Fd()), unix.TIOCINQ)
		}
		return ssh.Process.Kill()
	}
}
