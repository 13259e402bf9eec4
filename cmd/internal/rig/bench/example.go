package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

const examplePort = 8080

// exampleVM returns benchVM with the README's example, a web server in Python. It builds the
// example, so the working folder must be the checkout.
func exampleVM(ctx context.Context, e *env) (vmspec.VM, error) {
	vm, err := benchVM(ctx, e)
	if err != nil {
		return vm, err
	}
	dir := filepath.Join(e.Dir, "example")
	if out, err := exec.CommandContext(ctx, "scripts/fixtures.sh", dir).CombinedOutput(); err != nil {
		return vm, fmt.Errorf("build the example: %w: %s", err, out)
	}
	layers, err := filepath.Glob(filepath.Join(dir, "vm", "layer-*.sqfs"))
	vm.Lowers = append(layers, vm.Lowers...)
	vm.Guest.Entrypoint = []string{"python3", "/app/hello.py"}
	vm.Guest.Expose = []guestwire.Port{{Port: examplePort, Proto: "tcp"}}
	return vm, err
}

// timeFirstAnswer starts an exampleVM, and returns the time until its first page arrives.
func timeFirstAnswer(ctx context.Context, m *vmhost.Manager, vm vmspec.VM) (vmspec.Status, time.Duration, error) {
	start := time.Now()
	s, err := syncVM(ctx, m, vm, func(s vmspec.Status) bool { return !s.AgentAt.IsZero() })
	if err != nil {
		return s, 0, err
	}
	for {
		refused := getPage(ctx, m, vm.ID)
		if refused == nil {
			return s, time.Since(start), nil
		}
		if err := sleepContext(ctx, 100*time.Millisecond); err != nil {
			return s, 0, fmt.Errorf("%w; the last request: %w", err, refused)
		}
	}
}

func getPage(ctx context.Context, m *vmhost.Manager, id string) error {
	c, err := m.Dial(ctx, id, examplePort)
	if err != nil {
		return err
	}
	return getPageOver(ctx, c, "/")
}

func getPageAt(ctx context.Context, address, path string) error {
	c, err := net.Dial("tcp", address)
	if err != nil {
		return err
	}
	return getPageOver(ctx, c, path)
}

func getPageOver(ctx context.Context, c io.ReadWriteCloser, path string) error {
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	if _, err := io.WriteString(c, "GET "+path+" HTTP/1.0\r\n\r\n"); err != nil {
		return err
	}
	page, err := io.ReadAll(c)
	if err == nil && !strings.Contains(string(page), "hello from") {
		err = fmt.Errorf("the answer is %q", page)
	}
	return err
}
