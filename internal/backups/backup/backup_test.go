package backup

import (
	"archive/tar"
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
	"github.com/formthefog/formation/internal/backups/backupfile"
)

var owner = ed25519.NewKeyFromSeed(bytes.Repeat([]byte{7}, ed25519.SeedSize))

type entry struct {
	header tar.Header
	text   string
}

func stream(t testing.TB, list ...entry) []byte {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, e := range list {
		e.header.Size = int64(len(e.text))
		if err := w.WriteHeader(&e.header); err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(w, e.text); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func thePack(w io.Writer) error {
	_, err := io.WriteString(w, "the pack")
	return err
}

// write returns a backup of version 1.
func write(t testing.TB, m Manifest, volumes []byte) []byte {
	t.Helper()
	var b bytes.Buffer
	m.Version = VersionFiles
	if err := writeParts(&b, stmt.KeyOf(owner), m, thePack, func(to *tar.Writer) error {
		return copyRenamed(to, tar.NewReader(bytes.NewReader(volumes)), func(name string) (string, bool) { return volumesName + "/" + name, true })
	}); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// read returns all parts of a backup.
func read(file []byte) (m Manifest, pack string, volumes []byte, err error) {
	f, err := Open(bytes.NewReader(file), owner)
	if err != nil {
		return m, "", nil, err
	}
	r, err := f.Pack()
	if err != nil {
		return m, "", nil, err
	}
	text, err := io.ReadAll(r)
	if err != nil {
		return m, "", nil, err
	}
	var out bytes.Buffer
	err = f.Volumes(&out)
	return f.Manifest, string(text), out.Bytes(), err
}

var files = []entry{
	{tar.Header{Name: "./%2Fdata/", Typeflag: tar.TypeDir, Mode: 0o700, Uid: 104, Gid: 110}, ""},
	{tar.Header{Name: "./%2Fdata/rows", Typeflag: tar.TypeReg, Mode: 0o600, Uid: 104, PAXRecords: map[string]string{"SCHILY.xattr.user.a": "b"}}, "1\n2\n"},
	{tar.Header{Name: "./%2Fdata/same", Typeflag: tar.TypeLink, Linkname: "./%2Fdata/rows"}, ""},
	{tar.Header{Name: "./%2Fdata/link", Typeflag: tar.TypeSymlink, Linkname: "../elsewhere"}, ""},
}

func TestVersion1RoundTrip(t *testing.T) {
	m := Manifest{Name: "db", Slot: 1, Made: time.Unix(1e9, 0).UTC(), Pack: "bafy", Env: map[string]string{"A": "b"}, Replicas: 2}
	file := write(t, m, stream(t, files...))
	if bytes.Contains(file, []byte("rows")) {
		t.Error("the backup contains a file name in plain text")
	}
	got, pack, volumes, err := read(file)
	m.Version = VersionFiles
	if err != nil || !reflect.DeepEqual(got, m) || pack != "the pack" {
		t.Fatalf("%+v, %q, %v", got, pack, err)
	}
	r := tar.NewReader(bytes.NewReader(volumes))
	for _, want := range files {
		h, err := r.Next()
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(r)
		if err != nil || string(text) != want.text || "./"+h.Name != want.header.Name || h.Mode != want.header.Mode || h.Uid != want.header.Uid {
			t.Errorf("%+v has %q, %v", h, text, err)
		}
		if h.PAXRecords["SCHILY.xattr.user.a"] != want.header.PAXRecords["SCHILY.xattr.user.a"] {
			t.Errorf("%s has the wrong extended attributes: %v", h.Name, h.PAXRecords)
		}
		if h.Name == "%2Fdata/same" && h.Linkname != "%2Fdata/rows" || h.Name == "%2Fdata/link" && h.Linkname != "../elsewhere" {
			t.Errorf("%s leads to %s", h.Name, h.Linkname)
		}
	}
	if _, err := r.Next(); !errors.Is(err, io.EOF) {
		t.Errorf("Next after the last entry returned %v, want EOF", err)
	}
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

// A truncated or modified backup is never accepted.
func TestDamageIsDetected(t *testing.T) {
	file := write(t, Manifest{Name: "db"}, stream(t, files...))
	for n := range file {
		if _, _, _, err := read(file[:n]); err == nil {
			t.Fatalf("the file truncated to %d of %d bytes was accepted as a backup", n, len(file))
		}
		other := bytes.Clone(file)
		other[n] ^= 1
		if _, _, _, err := read(other); err == nil {
			t.Fatalf("the file with byte %d changed was accepted as a backup", n)
		}
	}
	stranger := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	if _, err := Open(bytes.NewReader(file), stranger); !errors.Is(err, ErrWrongOwner) {
		t.Errorf("another owner: %v", err)
	}
}

func TestVolumesStayInside(t *testing.T) {
	for _, e := range []entry{
		{tar.Header{Name: "../etc/passwd", Typeflag: tar.TypeReg}, "x"},
		{tar.Header{Name: "/etc/passwd", Typeflag: tar.TypeReg}, "x"},
		{tar.Header{Name: "a", Typeflag: tar.TypeLink, Linkname: "../../etc/passwd"}, ""},
	} {
		to := tar.NewWriter(io.Discard)
		if err := copyRenamed(to, tar.NewReader(bytes.NewReader(stream(t, e))), func(name string) (string, bool) { return volumesName + "/" + name, true }); err == nil {
			t.Errorf("%s -> %s is taken", e.header.Name, e.header.Linkname)
		}
	}
}

func FuzzOpen(f *testing.F) {
	f.Add(write(f, Manifest{Name: "db"}, stream(f, files...)))
	f.Fuzz(func(t *testing.T, in []byte) {
		if _, _, volumes, err := read(in); err == nil {
			for r := tar.NewReader(bytes.NewReader(volumes)); ; {
				h, err := r.Next()
				if err != nil {
					return
				}
				if !isLocalPath(h.Name) {
					t.Fatalf("%q leads out", h.Name)
				}
			}
		}
	})
}
