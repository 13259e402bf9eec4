package vmhost

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/qmp"
)

func TestCopyIsPausedWhileItIsAheadOfItsSpeed(t *testing.T) {
	t.Parallel()
	to, err := os.Create(filepath.Join(t.TempDir(), "copy"))
	must(t, err)
	defer to.Close()
	ours, monitor := net.Pipe()
	defer ours.Close()
	m := &qemuProcess{qmp: qmp.New(ours, func(qmp.Event) {})}
	go m.qmp.Run()
	must(t, monitor.SetDeadline(time.Now().Add(time.Minute)))
	commands := json.NewDecoder(monitor)
	expect := func(want string) {
		t.Helper()
		var got struct {
			Execute string
			ID      int
		}
		if err := commands.Decode(&got); err != nil || got.Execute != want {
			t.Fatalf("got the command %q, want %s: %v", got.Execute, want, err)
		}
		_, err := fmt.Fprintf(monitor, `{"id":%d,"return":{}}`+"\n", got.ID)
		must(t, err)
	}
	grow := func() {
		t.Helper()
		_, err := to.WriteAt([]byte("data"), 0)
		must(t, err)
		must(t, to.Sync())
	}
	stop := m.paceCopy(t.Context(), "copy-1", to, 1)
	grow()
	expect("job-pause")
	must(t, to.Truncate(0))
	must(t, to.Truncate(1<<30)) // a hole costs nothing
	expect("job-resume")
	grow()
	expect("job-pause")
	go stop()
	expect("job-resume")
}
