package statesync

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

func contentOf(t *testing.T, d *Disk, name string) []byte {
	t.Helper()
	f, err := d.Open(name, false)
	if err != nil {
		t.Fatal(err)
	}
	b, err := io.ReadAll(f)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// A kill keeps all written data, and a power loss only the synced data for certain. Both stop the
// old handle.
func TestDiskLosesWhatWasNotSynced(t *testing.T) {
	write := func(d *Disk) file {
		f, err := d.Open("log", false)
		if err == nil {
			_, err = f.Write([]byte("synced."))
		}
		if err == nil {
			err = errors.Join(f.Sync(), d.SyncDir())
		}
		if err == nil {
			_, err = f.Write([]byte("not synced"))
		}
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	d := NewDisk()
	f := write(d)
	next := d.Kill()
	if got := contentOf(t, next, "log"); string(got) != "synced.not synced" {
		t.Errorf("after a kill the file contains %q, want all written data", got)
	}
	if _, err := f.Write([]byte("x")); !errors.Is(err, errDiskOff) {
		t.Errorf("a write after the kill returned %v, want errDiskOff", err)
	}
	lost := 0
	for seed := range uint64(100) {
		d := NewDisk()
		write(d)
		got := contentOf(t, d.LosePower(rand.New(rand.NewPCG(seed, 0))), "log")
		if !bytes.HasPrefix(got, []byte("synced.")) {
			t.Fatalf("seed %d: a power loss lost synced data; the file contains %q", seed, got)
		}
		if string(got) != "synced.not synced" {
			lost++
		}
	}
	if lost < 50 {
		t.Errorf("only %d of 100 power losses lost unsynced data, want at least 50", lost)
	}
}

// A Replica on a Disk keeps what it acknowledged, and locks the Disk.
func TestReplicaOnADisk(t *testing.T) {
	w := newWorld(t)
	cfg := ReplicaConfig{Disk: NewDisk(), Key: keyOf("n1"), Network: w.net, Root: w.root, Engine: crdt.NewModel()}
	r, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Open(cfg); err == nil {
		t.Error("a second replica opened a disk that is in use")
	}
	if _, err := r.Submit(t.Context(), w.admit("n1", stmt.RoleNode), w.admit("n2", stmt.RoleNode)); err != nil {
		t.Fatal(err)
	}
	want := r.Fingerprint()
	cfg.Disk = cfg.Disk.LosePower(rand.New(rand.NewPCG(1, 0)))
	if r, err = Open(cfg); err != nil {
		t.Fatal(err)
	}
	if r.Fingerprint() != want {
		t.Error("the acknowledged state did not survive a power loss")
	}
	if err := r.Close(); err != nil {
		t.Error(err)
	}
}
