package vmhost

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

func names(t *testing.T, m *Manager, id string) (out []string) {
	t.Helper()
	list, err := m.Checkpoints(id)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range list {
		out = append(out, c.Name)
	}
	return out
}

// The restore happens at the next start, and the replaced content becomes a checkpoint.
func TestCheckpoints(t *testing.T) {
	r, file := volumeRig(t)
	m := r.manage(t)
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "ready", func(s vmspec.Status) bool { return ready(s) && s.HasVolumes })
	write := func(word string) {
		t.Helper()
		f, err := os.OpenFile(file, os.O_WRONLY, 0)
		if err == nil {
			_, err = f.WriteAt([]byte(word), 0)
		}
		must(t, errors.Join(err, f.Close()))
	}
	has := func(word string) {
		t.Helper()
		if got, err := readStart(file); err != nil || string(got[:5]) != word {
			t.Errorf("the volumes contain %q, want %q: %v", got[:5], word, err)
		}
	}
	write("first")
	if err := m.TakeCheckpoint(t.Context(), "web-0", "one", "by hand"); err != nil {
		t.Fatal(err)
	}
	write("later")
	list, err := m.Checkpoints("web-0")
	if err != nil || len(list) != 1 || list[0].Why != "by hand" || list[0].Bytes != vmspec.MinDisk || list[0].Used == 0 || list[0].Used > 1<<20 || time.Since(list[0].Made) > time.Minute {
		t.Errorf("%+v, %v", list, err)
	}
	restart := func() {
		t.Helper()
		r.vm.Restart++
		m.sync(t, r.vm)
		m.await(t, r, "web-0", "ready again", func(s vmspec.Status) bool { return ready(s) && s.Restart == r.vm.Restart })
	}
	restart()
	has("later") // no restore was requested
	if err := m.RequestRestore("web-0", "one"); err != nil {
		t.Fatal(err)
	}
	has("later") // the VM is still running
	must(t, errors.Join(m.RequestRestore("web-0", ""), m.RequestRestore("web-0", "one")))
	restart()
	has("first")
	all := names(t, m.Manager, "web-0")
	if len(all) != 2 || all[0] != "one" || !strings.HasPrefix(all[1], "before-") {
		t.Fatalf("checkpoints: %v", all)
	}
	write("other")
	restart()
	has("other") // the restore happens only once
	if err := m.RequestRestore("web-0", all[1]); err != nil {
		t.Fatal(err)
	}
	restart()
	has("later")
	if err := m.DropCheckpoint("web-0", "one"); err != nil || slices.Contains(names(t, m.Manager, "web-0"), "one") {
		t.Errorf("the checkpoint was not deleted: %v", err)
	}
}

func TestInvalidCheckpointRequestsAreRefused(t *testing.T) {
	r, file := volumeRig(t)
	m := r.manage(t)
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "ready", ready)
	must(t, os.WriteFile(file, []byte("data"), 0o600))
	for _, name := range []string{"", "../x", "A", ".new", strings.Repeat("a", 41)} {
		if err := m.TakeCheckpoint(t.Context(), "web-0", name, ""); err == nil {
			t.Errorf("%q is a name", name)
		}
		if err := m.DropCheckpoint("web-0", name); !errors.Is(err, ErrNoCheckpoint) {
			t.Errorf("%q is dropped: %v", name, err)
		}
		if err := m.RequestRestore("web-0", name); name != "" && !errors.Is(err, ErrNoCheckpoint) {
			t.Errorf("%q comes back: %v", name, err)
		}
	}
	if err := m.TakeCheckpoint(t.Context(), "app-0", "one", ""); !errors.Is(err, ErrNotFound) {
		t.Errorf("checkpoint of an unknown VM: got %v, want ErrNotFound", err)
	}
	if err := m.TakeCheckpoint(t.Context(), "web-0", "one", ""); err != nil {
		t.Fatal(err)
	}
	if err := m.TakeCheckpoint(t.Context(), "web-0", "one", ""); err == nil {
		t.Error("a second checkpoint with the same name was accepted")
	}
	m.free.Store(func() (uint64, error) { return 1, nil })
	if err := m.TakeCheckpoint(t.Context(), "web-0", "two", ""); err == nil || !strings.Contains(err.Error(), "to spare") {
		t.Errorf("checkpoint on a full disk: got %v, want an error about free space", err)
	}
}
