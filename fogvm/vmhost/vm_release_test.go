package vmhost

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store/run"
)

// countingScript confirms the numbers that it has written to a volume. When it is asked to stop, it
// writes a last one above 1000.
const countingScript = `
import os, signal, sys, time
ended = []
signal.signal(signal.SIGTERM, lambda *_: ended.append(True))
n = int(open("/data/n").read()) if os.path.exists("/data/n") else 0
while True:
    over = bool(ended)
    n += 1000 if over else 1
    with open("/data/new", "w") as f:
        f.write(str(n))
        f.flush()
        os.fsync(f.fileno())
    os.rename("/data/new", "/data/n")
    os.fsync(os.open("/data", os.O_RDONLY))
    print("confirmed", n, flush=True)
    if over:
        sys.exit()
    time.sleep(0.1)
`

// For a leased VM without a lease, the checkpoint has the content at its pause.
func TestReleaseCheckpointHasTheLastConfirmedWrite(t *testing.T) {
	t.Parallel()
	for _, leased := range []bool{false, true} {
		t.Run(fmt.Sprintf("leased=%v", leased), func(t *testing.T) {
			if leased {
				testtier.NeedAll(t)
			}
			t.Parallel()
			r := quickRig(t)
			r.cfg.CheckpointEvery = time.Hour
			r.vm.OwnerKey, r.vm.Pack, r.vm.Leased = "olga", "first", leased
			r.vm.VolumeBytes, r.vm.Guest.Volumes = 256<<20, []run.Volume{{Path: "/data", Bytes: 256 << 20}}
			r.vm.Guest.Entrypoint, r.vm.Guest.Expose = []string{"python3", "-c", countingScript}, nil
			r.vm.Guest.Health = readyAtOnce
			confirmed := func() []string {
				log, err := os.ReadFile(filepath.Join(r.cfg.Dir, "web-0", rundir.AppLog))
				if err != nil {
					t.Error(err)
				}
				var numbers []string
				for _, found := range regexp.MustCompile(`confirmed (\d+)`).FindAllStringSubmatch(string(log), -1) {
					numbers = append(numbers, found[1])
				}
				return numbers
			}
			// The first copy is made while the program runs; the log leaves with the old disk.
			var last []string
			r.cfg.OnEvent = func(e Event) {
				if e.Kind == Ended && last == nil {
					last = confirmed()
				}
			}
			m := r.manage(t)
			m.sync(t, r.vm)
			if leased {
				m.await(t, r, "web-0", "held", func(s vmspec.Status) bool { return s.Leased && s.ShimPID != 0 })
				if err := m.RunUntil(t.Context(), "web-0", boottime.Now()+time.Hour); err != nil {
					t.Fatal(err)
				}
			}
			m.await(t, r, "web-0", "ready", func(s vmspec.Status) bool { return ready(s) && s.HasVolumes })
			testwait.Until(t, time.Minute, "some numbers", func() bool { return len(confirmed()) > 20 })
			if leased {
				if err := m.Pause(t.Context(), "web-0"); err != nil {
					t.Fatal(err)
				}
			}
			second := r.vm
			second.Pack, second.Incarnation, second.Leased, second.Restart = "second", "second", false, r.vm.Restart+1
			second.Guest.Entrypoint = []string{"sleep", "infinity"}
			began := time.Now()
			m.sync(t, second)
			m.await(t, r, "web-0", "the release", func(s vmspec.Status) bool { return ready(s) && s.Restart == second.Restart })
			t.Logf("the release took %v", time.Since(began))
			if len(last) == 0 {
				t.Fatal("the old program confirmed no writes")
			}
			want, err := strconv.Atoi(last[len(last)-1])
			if err != nil {
				t.Fatal(err)
			}
			list, err := m.Checkpoints("web-0")
			i := slices.IndexFunc(list, func(c Checkpoint) bool { return c.Auto == AutoRelease })
			if err != nil || len(list) != 1 || i < 0 {
				t.Fatalf("checkpoints: %+v, %v", list, err)
			}
			if err := m.RequestRestore("web-0", list[i].Name); err != nil {
				t.Fatal(err)
			}
			second.Restart++
			m.sync(t, second)
			m.await(t, r, "web-0", "back", func(s vmspec.Status) bool { return ready(s) && s.Restart == second.Restart })
			out, code := m.exec(t, "web-0", guestwire.ExecRequest{Argv: []string{"cat", "/data/n"}})
			if got, err := strconv.Atoi(strings.TrimSpace(out)); code != 0 || err != nil || got < want || !leased && got < 1000 {
				t.Errorf("the old program confirmed write %d, and the checkpoint contains %q", want, out)
			}
		})
	}
}
