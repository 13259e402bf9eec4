package vmhost

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// returnRig has two checkpoints, and volumes that differ from both.
func returnRig(t *testing.T) *chain {
	c := newChain(t)
	c.take(t, "one")
	c.take(t, "two")
	c.write(t, "now")
	return c
}

func (c *chain) restart(t *testing.T) {
	t.Helper()
	c.vm.Restart++
	c.m.sync(t, c.vm)
	c.m.await(t, c.rig, "web-0", "ready again", func(s vmspec.Status) bool { return ready(s) && s.Restart == c.vm.Restart })
}

func (c *chain) expect(t *testing.T, word string) {
	t.Helper()
	if got, err := readStart(c.file); err != nil || !strings.HasPrefix(string(got[:16]), word) {
		t.Errorf("the volumes contain %q, want %q: %v", got[:16], word, err)
	}
}

// The refusal lasts until the first restore has finished or expired.
func TestSecondConcurrentRestoreIsRefused(t *testing.T) {
	c := returnRig(t)
	if err := errors.Join(c.m.RequestRestore("web-0", "one"), c.m.RequestRestore("web-0", "one")); err != nil {
		t.Fatalf("requesting the same restore twice failed: %v", err)
	}
	if err := c.m.RequestRestore("web-0", "two"); !errors.Is(err, ErrRestoreInProgress) || !strings.Contains(err.Error(), "checkpoint one") {
		t.Errorf("another: %v", err)
	}
	c.restart(t)
	c.expect(t, "one")
	if err := c.m.RequestRestore("web-0", "two"); err != nil {
		t.Errorf("a restore was refused after the first one had finished: %v", err)
	}
	c.m.now.Store(func() time.Time { return time.Now().Add(30 * time.Second) })
	if err := c.m.RequestRestore("web-0", "one"); err != nil {
		t.Errorf("a restore was refused after an interrupted one had expired: %v", err)
	}
}

// Neither a restart after a crash nor a much later restart carries out the restore.
func TestRestoreWithoutRestartChangesNothing(t *testing.T) {
	c := returnRig(t)
	if err := c.m.RequestRestore("web-0", "one"); err != nil {
		t.Fatal(err)
	}
	if !c.cfg.Fake.Kill("web-0", "crash") {
		t.Fatal("the VM is not running")
	}
	c.m.await(t, c.rig, "web-0", "up again", func(s vmspec.Status) bool { return ready(s) && s.Launches == 2 })
	c.expect(t, "now")
	c.m.now.Store(func() time.Time { return time.Now().Add(5 * time.Minute) })
	if err := c.m.disks.Tidy(); err != nil {
		t.Fatal(err)
	}
	c.restart(t)
	c.expect(t, "now")
}

func TestVolumeTransferIsIdempotent(t *testing.T) {
	c := newChain(t)
	c.write(t, "precious")
	heir := c.vm
	heir.ID = "new-0"
	c.m.sync(t, heir)
	testwait.Until(t, c.patience, "the new VM replaces the old one", func() bool {
		list := c.m.List()
		return len(list) == 1 && list[0].ID == "new-0" && ready(list[0])
	})
	ask := func() {
		t.Helper()
		if err := c.m.TransferVolumes("web-0", "new-0", "olga"); err != nil {
			t.Fatal(err)
		}
	}
	ask()
	ask()
	for range 2 {
		heir.Restart++
		c.m.sync(t, heir)
		c.m.await(t, c.rig, "new-0", "ready again", func(s vmspec.Status) bool { return ready(s) && s.Restart == heir.Restart })
		ask()
	}
	got, err := readStart(strings.Replace(c.file, "web-0", "new-0", 1))
	if err != nil || string(got[:8]) != "precious" {
		t.Errorf("the volumes contain %q, want the old VM's data: %v", got[:8], err)
	}
}
