package vmhost_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// The chain of checkpoints that acb620b3 wrote (see cmd/formd/testdata/released/make-volumes.sh)
// can be extended, shortened and restored.
func TestReleasedChainOfCheckpoints(t *testing.T) {
	t.Parallel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	if out, err := exec.Command("tar", "-C", dir, "-xzf", "testdata/released/acb620b3.tar.gz").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	dir = filepath.Join(dir, "vms")
	files, err := filepath.Glob(filepath.Join(dir, "*", "vm.json"))
	if err != nil || len(files) != 1 {
		t.Fatalf("the fixture's VMs: %v, %v", files, err)
	}
	var defined struct{ VM vmspec.VM }
	text, err := os.ReadFile(files[0])
	check(errors.Join(err, json.Unmarshal(text, &defined)))
	vm := defined.VM
	vm.AwaitSecrets = false

	m, err := vmhost.New(vmhost.Config{Dir: dir, Driver: vmhost.DriverFake, Logger: slog.New(slog.DiscardHandler)})
	check(err)
	ended := make(chan error, 1)
	go func() { ended <- m.Run(t.Context()) }()
	t.Cleanup(func() { check(<-ended) })
	startsWith := func(checkpoint string, rows int) {
		t.Helper()
		if checkpoint != "" {
			check(m.RequestRestore(vm.ID, checkpoint))
		}
		vm.Restart++
		check(m.Sync(t.Context(), []vmspec.VM{vm}))
		testwait.Until(t, time.Minute, "the VM is ready", func() bool { s := m.List()[0]; return s.Ready && s.Restart == vm.Restart })
		f, err := os.Open(filepath.Join(dir, ".volumes", vm.ID, "disk.raw"))
		check(err)
		got, err := io.ReadAll(io.LimitReader(f, 2<<20))
		check(errors.Join(err, f.Close()))
		want := make([]byte, 2<<20)
		for i := range rows {
			want[i<<16] = 'r'
		}
		if !bytes.Equal(got, want) {
			t.Errorf("checkpoint %q: the disk has %d rows, want exactly the first %d", checkpoint, bytes.Count(got, []byte{'r'}), rows)
		}
	}
	old, err := m.Checkpoints(vm.ID)
	if err != nil || len(old) != 4 || old[0].Name != "three" || old[3].Why != "form backup" || old[3].Pack != vm.Pack {
		t.Fatalf("checkpoints: %+v, %v", old, err)
	}
	startsWith("", 14)
	check(m.TakeCheckpoint(t.Context(), vm.ID, "today", ""))
	for i, rows := range []int{3, 5, 9, 11} {
		startsWith(old[i].Name, rows)
		check(m.DropCheckpoint(vm.ID, old[i].Name)) // the next one needs its blocks
	}
	startsWith("today", 14)
}
