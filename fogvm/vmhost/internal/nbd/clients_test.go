package nbd

import (
	"bytes"
	"crypto/rand"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/formthefog/formation/internal/testing/testtier"
)

// listen serves disk until the test ends. run starts a real client; "URI" stands for the server.
func listen(t *testing.T, disk Disk) (run func(argv ...string) string) {
	testtier.NeedSlow(t)
	dir := t.TempDir()
	t.Chdir(dir) // the path of a socket must be short
	l, err := net.Listen("unix", "nbd")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	serving.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			serving.Go(func() {
				if err := Serve(conn, disk); err != nil {
					t.Error(err)
				}
			})
		}
	})
	t.Cleanup(func() { l.Close(); serving.Wait() })
	return func(argv ...string) string {
		t.Helper()
		for i := range argv {
			argv[i] = strings.Replace(argv[i], "URI", "nbd+unix:///?socket=nbd", 1)
		}
		out, err := exec.CommandContext(t.Context(), argv[0], argv[1:]...).CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v (scripts/setup.sh test installs the clients)\n%s", argv, err, out)
		}
		return strings.Join(strings.Fields(string(out)), " ")
	}
}

func TestQEMUWritesAndReads(t *testing.T) {
	disk := &memoryDisk{data: make([]byte, 8<<20)}
	argv := []string{"qemu-io", "-f", "raw", "-t", "writeback", "-d", "unmap", "URI"}
	for _, command := range []string{"write -P 1 0 5M", "write -f -P 2 1001 77", "write -z 1M 64k", "discard 2M 1M", "flush",
		"read -P 1 0 1001", "read -P 2 1001 77", "read -P 0 1M 64k", "read -P 0 2M 1M", "read -P 1 3M 2M", "read -P 0 5M 3M"} {
		argv = append(argv, "-c", command)
	}
	if out := listen(t, disk)(argv...); strings.Contains(out, "failed") || disk.flushCount() < 2 {
		t.Errorf("%d flushes: %s", disk.flushCount(), out)
	}
}

func TestNbdinfoSeesFeaturesAndHoles(t *testing.T) {
	disk := &memoryDisk{data: make([]byte, 8<<20)}
	disk.data[2*page] = 1
	run := listen(t, disk)
	out := run("nbdinfo", "--list", "URI")
	for _, want := range []string{"export-size: 8388608", "base:allocation", "can_flush: true", "can_fua: true", "can_trim: true", "can_zero: true", "block_size_maximum: 1048576"} {
		if !strings.Contains(out, want) {
			t.Errorf("%q is missing from: %s", want, out)
		}
	}
	if got, want := run("nbdinfo", "--map", "URI"), "0 8192 3 hole,zero 8192 4096 0 data 12288 8376320 3 hole,zero"; got != want {
		t.Errorf("the map is %q, want %q", got, want)
	}
}

func TestNbdcopyCopiesBothWays(t *testing.T) {
	disk := &memoryDisk{data: bytes.Repeat([]byte{9}, 8<<20)}
	run := listen(t, disk)
	want := make([]byte, len(disk.data))
	rand.Read(want[100 : 3<<20])
	rand.Read(want[7<<20:])
	from, back := filepath.Join(t.TempDir(), "from"), filepath.Join(t.TempDir(), "back")
	if err := os.WriteFile(from, want, 0o600); err != nil {
		t.Fatal(err)
	}
	run("nbdcopy", "--flush", from, "URI")
	run("nbdcopy", "URI", back)
	if got, err := os.ReadFile(back); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the copy differs: %v", err)
	}
}
