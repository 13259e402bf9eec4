package backup

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"io"
	"io/fs"
	"reflect"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/backupfile"
)

var owner = ed25519.NewKeyFromSeed(bytes.Repeat([]byte{7}, ed25519.SeedSize))

func thePack(w io.Writer) error {
	_, err := io.WriteString(w, "the pack")
	return err
}

// writeDisk returns a backup that has only volumes.
func writeDisk(t testing.TB, m Manifest, disk string) []byte {
	t.Helper()
	var b bytes.Buffer
	if err := WriteDisks(&b, stmt.KeyOf(owner), m, thePack, 0, int64(len(disk)), strings.NewReader(disk+"more")); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func TestBuildsRecogniseABackup(t *testing.T) {
	file := writeDisk(t, Manifest{Name: "db"}, "disk")
	folder := fstest.MapFS{
		"db.backup": {Data: file}, "secrets.age": {Data: file}, "dump.backup": {Data: []byte("PGDMP" + strings.Repeat("x", 99))},
		"empty.backup": {}, "folder.backup/file": {}, "pipe.backup": {Data: file, Mode: fs.ModeNamedPipe},
	}
	for _, name := range []string{"db.backup", "secrets.age", "dump.backup", "empty.backup", "folder.backup", "pipe.backup", "missing.backup", "sub/.db.backup-2146808625", "db.backup-1"} {
		if got, want := backupfile.Is(folder, name), name == "db.backup" || name == "sub/.db.backup-2146808625"; got != want {
			t.Errorf("%s is a backup: %v, want %v", name, got, want)
		}
	}
}

func TestDiskRoundTrip(t *testing.T) {
	m := Manifest{Name: "db", Slot: 1, Made: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC), Pack: "bafy", Replicas: 1}
	file := writeDisk(t, m, "the disk")
	m.Version = VersionDisk
	if got, err := Check(bytes.NewReader(file), owner); err != nil || !reflect.DeepEqual(got, m) {
		t.Errorf("%+v, %v", got, err)
	}
	f, err := Open(bytes.NewReader(file), owner)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.Pack(); err != nil {
		t.Fatal(err)
	}
	var disk bytes.Buffer
	if err := f.Disk(&disk); err != nil || disk.String() != "the disk" {
		t.Errorf("%q, %v", disk.String(), err)
	}
	if err := WriteDisks(io.Discard, stmt.KeyOf(owner), m, thePack, 0, 9, strings.NewReader("the disk")); err == nil {
		t.Error("Write accepted a truncated disk")
	}
	for n := range file {
		other := bytes.Clone(file)
		other[n] ^= 1
		if _, err := Check(bytes.NewReader(other), owner); err == nil {
			t.Fatalf("Check accepted the backup with byte %d changed", n)
		}
		if _, err := Check(bytes.NewReader(file[:n]), owner); err == nil {
			t.Fatalf("Check accepted the backup truncated to %d of %d bytes", n, len(file))
		}
	}
}

func TestBackupWithTheReplicasDisk(t *testing.T) {
	for _, c := range []struct {
		volumes    string
		withSystem bool
		want       string
	}{{"rows", true, "systemrows"}, {"rows", false, "rows"}, {"", true, "system"}} {
		var file, got bytes.Buffer
		m := Manifest{Name: "box", DiskBytes: 1 << 30, NoVolumes: c.volumes == ""}
		if err := WriteDisks(&file, stmt.KeyOf(owner), m, thePack, 6, int64(len(c.volumes)), strings.NewReader("system"+c.volumes)); err != nil {
			t.Fatal(err)
		}
		if _, err := Check(bytes.NewReader(file.Bytes()[:file.Len()-1]), owner); !errors.Is(err, ErrDamaged) {
			t.Errorf("%+v, truncated: %v", c, err)
		}
		f, err := Open(&file, owner)
		if err != nil {
			t.Fatal(err)
		}
		_, err = f.Pack()
		if err := errors.Join(err, f.Disks(&got, c.withSystem)); err != nil || got.String() != c.want || f.Manifest.Version != VersionSystem {
			t.Errorf("%+v: version %d has %q: %v", c, f.Manifest.Version, got.String(), err)
		}
	}
}

func TestOnlyTheOwnerOpensABackup(t *testing.T) {
	stranger := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	if _, err := Open(bytes.NewReader(writeDisk(t, Manifest{Name: "db"}, "rows")), stranger); !errors.Is(err, ErrWrongOwner) {
		t.Errorf("another owner: %v", err)
	}
}

func FuzzOpen(f *testing.F) {
	f.Add(writeDisk(f, Manifest{Name: "db"}, "rows"))
	f.Fuzz(func(t *testing.T, in []byte) {
		if m, err := Check(bytes.NewReader(in), owner); err == nil && m.Version < VersionDisk {
			t.Fatalf("a backup of version %d is accepted", m.Version)
		}
	})
}
