// Package vmtest gives tests the definitions of real VMs. Each function skips the test unless FORMATION_VM_BASE is a
// folder with vmlinuz, modules.cpio and rootfs.sqfs (the entries of a base), and with layer-N.sqfs where the base itself
// has no python3 (topmost first). scripts/fixtures.sh makes one.
package vmtest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testtier"
)

const baseVariable = "FORMATION_VM_BASE"

// BuildAgent builds form-guest into a folder, and returns its path.
func BuildAgent(dir string) (string, error) {
	path := filepath.Join(dir, "form-guest")
	cmd := exec.Command("go", "build", "-trimpath", "-ldflags=-s -w", "-o", path, "github.com/formthefog/formation/cmd/form-guest")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("%w: %s", err, out)
	}
	return path, nil
}

// NewVM returns a VM that becomes ready, and listens on port 8080.
func NewVM(t testing.TB) vmspec.VM {
	base := testtier.NeedPrepared(t, baseVariable)
	lowers, err := filepath.Glob(filepath.Join(base, "layer-*.sqfs")) // sorted
	if err != nil {
		t.Fatal(err)
	}
	lowers = append(lowers, filepath.Join(base, "rootfs.sqfs"))
	return vmspec.VM{ID: "web-0", Incarnation: "1", Run: true, Kernel: filepath.Join(base, "vmlinuz"),
		Initrd: filepath.Join(base, "modules.cpio"), Lowers: lowers,
		VCPU: 1, MemoryBytes: 512 << 20, DiskBytes: 1 << 30,
		Guest: guestwire.Config{Hostname: "web", Name: "web", Instance: "abc",
			Users:      []guestwire.User{{Name: "bigdog", Sudo: true, DisableRoot: true}},
			Env:        []guestwire.EnvVar{{Key: "GREETING", Value: "hello 'fog'"}, {Scope: "user:bigdog", Key: "BONE", Value: "two words"}},
			Workdir:    "/app",
			Entrypoint: []string{"python3", "-c", serverScript},
			Expose:     []guestwire.Port{{Port: 8080, Proto: "tcp"}},
		}}
}

// serverScript answers HTTP on 8080 with its environment, as the fake does with its ID.
const serverScript = `
import os, socket
s = socket.create_server(("0.0.0.0", 8080))
print("serving in", os.getcwd(), flush=True)
while True:
    c, _ = s.accept()
    c.recv(4096)
    body = ("hello from " + os.environ["FORMATION_NAME"] + "-" + os.environ["FORMATION_SLOT"] + "\n").encode()
    c.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s" % (len(body), body))
    c.close()
`

// AsImage turns a VM of NewVM into that of a container image with these layers.
func AsImage(vm vmspec.VM, layers ...string) vmspec.VM {
	base := filepath.Dir(vm.Kernel)
	vm.Lowers, vm.Toolbox, vm.VCPU = append(layers, filepath.Join(base, "modules.sqfs"), filepath.Join(base, "rootfs.sqfs")), 2, 1
	vm.Guest = guestwire.Config{Hostname: "web", Name: "web", Image: "web:1"}
	return vm
}

// MakeLayer returns a layer with files that are written as for the option -p of mksquashfs.
func MakeLayer(t testing.TB, files ...string) string {
	testtier.NeedPrepared(t, baseVariable)
	layer := filepath.Join(t.TempDir(), "layer.sqfs")
	args := []string{t.TempDir(), layer, "-comp", "zstd"}
	for _, f := range files {
		args = append(args, "-p", f)
	}
	if out, err := exec.Command("mksquashfs", args...).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return layer
}
