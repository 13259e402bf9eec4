package diagnose

import (
	"io"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

const killedLine = "3,512,98765432,-;Out of memory: Killed process 99 (python3) total-vm:182788kB, anon-rss:169992kB, file-rss:2048kB, shmem-rss:0kB, UID:0 pgtables:388kB oom_score_adj:0\n"

func TestDescribeOOMKill(t *testing.T) {
	for line, want := range map[string]string{
		killedLine: "out of memory: python3 used 168 MiB of 256 MiB; raise MEM",
		"6,1,1,-;Memory cgroup out of memory: Killed process 7 (tmux: (x)) total-vm:10kB, anon-rss:2048kB, oom_score_adj:0": "out of memory: tmux: (x) used 2 MiB, the limit of its cgroup",
		"6,1,1,-;oom_reaper: reaped process 99 (python3), now anon-rss:0kB":                                                 "",
		"Out of memory: Killed process 99 (python3":                                                                         "",
	} {
		if got, ok := DescribeOOMKill(line, 256<<20); got != want || ok != (want != "") {
			t.Errorf("%s: %q", line, got)
		}
	}
	const map256 = "00001000-0009fbff : System RAM\n000a0000-000fffff : PCI Bus 0000:00\n00100000-0ffdffff : System RAM\n  01000000-01ffffff : Kernel code\n"
	if got := InstalledMemory(strings.NewReader(map256)); got != 256<<20 {
		t.Errorf("%d bytes installed", got)
	}
}

// kernelLog returns one record per read, as /dev/kmsg does.
type kernelLog struct{ records chan string }

func (k kernelLog) Read(p []byte) (int, error) {
	r, ok := <-k.records
	if !ok {
		return 0, io.EOF
	}
	return copy(p, r), nil
}
func (k kernelLog) Close() error { return nil }

// If a kill is counted but not logged yet, the watch waits for the record. Otherwise it does not.
func TestMemoryWatchWaitsForTheKernel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, kills, said := kernelLog{make(chan string)}, uint64(0), ""
		m := NewMemoryWatch(256<<20, func() (uint64, error) { return kills, nil }, func(text string) { said = text })
		go m.Run(t.Context(), log)
		began := time.Now()
		if got := m.AwaitKillSince(began); got != "" || time.Since(began) > 0 {
			t.Errorf("awaitKillSince returned %q after %s, want an immediate empty result when nothing was killed", got, time.Since(began))
		}
		kills = 1
		go func() {
			time.Sleep(50 * time.Millisecond)
			log.records <- "6,1,1,-;something else"
			log.records <- killedLine
		}()
		if got := m.AwaitKillSince(began); !strings.HasPrefix(got, "out of memory: python3 used") || time.Since(began) != 50*time.Millisecond {
			t.Errorf("%q after %s", got, time.Since(began))
		}
		synctest.Wait()
		if said != m.LastKillSince(began) || said == "" {
			t.Errorf("the kill was reported as %q", said)
		}
		time.Sleep(time.Second)
		if got := m.AwaitKillSince(time.Now()); got != "" {
			t.Errorf("an earlier kill was attributed to a later run: %q", got)
		}
		kills = 2 // without a log record
		if got := m.AwaitKillSince(time.Now()); got != "out of memory; raise MEM" {
			t.Errorf("%q", got)
		}
		close(log.records)
	})
}

func TestCountOOMKills(t *testing.T) {
	if _, err := CountOOMKills(); err != nil {
		t.Error(err)
	}
}

func TestDescribeFullDisk(t *testing.T) {
	skipUnlessRoot(t)
	dir := t.TempDir()
	if got := DescribeFullDisk(dir, "disk", "DISK"); got != "" {
		t.Errorf("with room: %q", got)
	}
	mountUntilCleanup(t, "tmpfs", dir, "size=6m,nr_inodes=100")
	if got := DescribeFullDisk(dir, "disk", "DISK"); got != "" {
		t.Errorf("a disk with 6 MiB free was reported as full: %q", got)
	}
	check(t, os.WriteFile(dir+"/log", make([]byte, 3<<20), 0o600))
	if got := DescribeFullDisk(dir, "disk", "DISK"); !strings.HasPrefix(got, "its disk is full (") || !strings.Contains(got, "larger DISK") {
		t.Errorf("a disk with 3 MiB free was described as %q, want a disk-full message", got)
	}
}

func skipUnlessRoot(t *testing.T) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root, like the agent, to set credentials, change owners or mount")
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func mountUntilCleanup(t *testing.T, kind, at, options string) {
	t.Helper()
	if err := unix.Mount("none", at, kind, 0, options); err != nil {
		t.Skipf("mount %s: %v", kind, err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(at, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
}
