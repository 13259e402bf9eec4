package seed

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"github.com/formthefog/formation/store/run"
)

// tree maps paths to contents. "/" is a folder, "-> x" a link, and content with "#!" is executable.
type tree map[string]string

var packTime = time.Unix(1735689600, 0)

type failer interface {
	Helper()
	Fatal(...any)
}

func must(t failer, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// write replaces whatever is in the way. Empty content deletes a path.
func write(t failer, dir string, files tree) {
	t.Helper()
	must(t, os.MkdirAll(dir, 0o755))
	for _, rel := range slices.Sorted(maps.Keys(files)) {
		name, text := filepath.Join(dir, rel), files[rel]
		must(t, errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.RemoveAll(name)))
		switch target, isLink := strings.CutPrefix(text, "-> "); {
		case text == "":
		case text == "/":
			must(t, os.Mkdir(name, 0o755))
		case isLink:
			must(t, os.Symlink(target, name))
		default:
			must(t, os.WriteFile(name, []byte(text), setExec(0o644, strings.HasPrefix(text, "#!"))))
		}
	}
}

// read lists a tree without its folders.
func read(t failer, dir string) tree {
	t.Helper()
	files := tree{}
	must(t, walkTree(dir, ".", func(name, rel string, info fs.FileInfo) error {
		switch kindOf(info) {
		case link:
			target, err := os.Readlink(name)
			files[rel] = "-> " + target
			return err
		case file:
			text, err := os.ReadFile(name)
			files[rel] = string(text)
			if (info.Mode()&0o100 != 0) != bytes.HasPrefix(text, []byte("#!")) {
				files[rel] += " with the wrong mode"
			}
			return err
		}
		return nil
	}))
	return files
}

type vm struct {
	Merger
	t       failer
	seed    run.Seed
	secrets map[string][]byte
	data    string // the volume
}

func newVM(t failer, dir string) *vm {
	v := &vm{t: t, seed: run.Seed{Place: run.Place{Volume: "/data"}, Source: "/seed", Target: "/data"}, secrets: map[string][]byte{}}
	v.Merger = Merger{
		Root: filepath.Join(dir, "root"), Volumes: filepath.Join(dir, "volumes"), Changes: filepath.Join(dir, "upper"),
		Sync: func() error { return nil }, Log: slog.New(slog.DiscardHandler),
		ReadSecret: func(name string) ([]byte, error) {
			if value, ok := v.secrets[name]; ok {
				return value, nil
			}
			return nil, fs.ErrNotExist
		},
	}
	v.data = filepath.Join(v.Volumes, v.seed.OnDisk())
	return v
}

func (v *vm) tryBoot(files tree) ([]Conflict, error) {
	dir := filepath.Join(v.Root, "seed")
	must(v.t, os.RemoveAll(dir))
	write(v.t, dir, files)
	must(v.t, walkTree(dir, ".", func(name, _ string, info fs.FileInfo) error {
		if kindOf(info) != file {
			return nil
		}
		return os.Chtimes(name, packTime, packTime)
	}))
	v.Release = fmt.Sprintf("%q", files)
	return v.Merge(v.seed)
}

// boot merges a seed, and returns the conflicts as text.
func (v *vm) boot(files tree) string {
	v.t.Helper()
	conflicts, err := v.tryBoot(files)
	must(v.t, err)
	var words []string
	for _, c := range conflicts {
		words = append(words, strings.TrimSpace(c.Kind+" "+c.Path+" "+c.Copy))
	}
	return strings.Join(words, ", ")
}

func (v *vm) expect(got, conflicts string, files tree) {
	v.t.Helper()
	if now := read(v.t, v.data); got != conflicts || !maps.Equal(now, files) {
		v.t.Fatal(fmt.Sprintf("the volume has %q with conflicts %q; want %q with %q", now, got, files, conflicts))
	}
}

func TestBothSidesCount(t *testing.T) {
	for name, c := range map[string]struct {
		first, app, second, want tree
		conflicts                string
	}{
		"local changes arrive":      {tree{"a": "1", "d/b": "1", "l": "-> a"}, nil, tree{"a": "#!2", "e/c": "2", "l": "-> e"}, tree{"a": "#!2", "e/c": "2", "l": "-> e"}, ""},
		"the app's changes stay":    {tree{"a": "1", "b": "1"}, tree{"a": "app", "b": "", "c": "app"}, tree{"a": "1", "b": "1", "x": "2"}, tree{"a": "app", "c": "app", "x": "2"}, ""},
		"both edit":                 {tree{"a": "1"}, tree{"a": "app"}, tree{"a": "2"}, tree{"a": "app", "a.from-local": "2"}, "both-changed a a.from-local"},
		"both create":               {nil, tree{"a": "app"}, tree{"a": "2"}, tree{"a": "app", "a.from-local": "2"}, "both-changed a a.from-local"},
		"both write the same":       {tree{"a": "1"}, tree{"a": "2"}, tree{"a": "2"}, tree{"a": "2"}, ""},
		"the copy's name is taken":  {nil, tree{"a": "app", "a.from-local": "mine"}, tree{"a": "2"}, tree{"a": "app", "a.from-local": "mine", "a.from-local.2": "2"}, "both-changed a a.from-local.2"},
		"deleted locally, edited":   {tree{"d/a": "1", "d/b": "1"}, tree{"d/a": "app"}, nil, tree{"d/a": "app"}, "kept d/a"},
		"edited locally, deleted":   {tree{"d/a": "1"}, tree{"d": ""}, tree{"d/a": "2"}, tree{"d/a": "2"}, "resurrected d/a"},
		"types change":              {tree{"a": "1", "b/c": "1"}, nil, tree{"a/c": "2", "b": "2"}, tree{"a/c": "2", "b": "2"}, ""},
		"a file for a used folder":  {tree{"b/c": "1"}, tree{"b/d": "app"}, tree{"b": "2"}, tree{"b/d": "app", "b.from-local": "2"}, "both-changed b b.from-local"},
		"rows only in the journal":  {tree{"db": "1"}, tree{"db-wal": "app"}, tree{"db": "2"}, tree{"db": "1", "db-wal": "app", "db.from-local": "2"}, "both-changed db db.from-local"},
		"their database is deleted": {tree{"db": "1"}, tree{"db-wal": "app"}, nil, tree{"db": "1", "db-wal": "app"}, "kept db"},
		"a local journal":           {tree{"db": "1"}, tree{"db": "app"}, tree{"db": "1", "db-wal": "2", "db-shm": "2"}, tree{"db": "app", "db-wal.from-local": "2"}, "both-changed db-wal db-wal.from-local"},
		"an unused database":        {tree{"db": "1", "db-wal": "1"}, tree{"db-shm": "app"}, tree{"db": "2"}, tree{"db": "2", "db-shm": "app"}, ""},
		"a database that is a folder": {
			tree{"s/MANIFEST-1": "1", "s/2.ldb": "1", "a": "1"}, tree{"s/3.log": "app"}, tree{"s/MANIFEST-1": "1", "s/4.ldb": "2", "a": "2"},
			tree{"s/MANIFEST-1": "1", "s/2.ldb": "1", "s/3.log": "app", "s/4.ldb.from-local": "2", "a": "2"}, "kept s/2.ldb, both-changed s/4.ldb s/4.ldb.from-local",
		},
		"a name of the greatest length": {nil, nil, tree{strings.Repeat("a", 255): "2"}, tree{strings.Repeat("a", 255): "2"}, ""},
		"links are not followed":        {tree{"d/a": "1", "d/b": "1"}, tree{"d": "-> o", "o/a": "1", "o/b": "1"}, tree{"d/a": "2"}, tree{"d": "-> o", "o/a": "1", "o/b": "1", "d-a.from-local": "2"}, "both-changed d/a d-a.from-local"},
		"a name that is not UTF-8 ":     {tree{"\xff": "1"}, nil, tree{"\xff": "2"}, tree{"\xff": "2"}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			v := newVM(t, t.TempDir())
			v.boot(c.first)
			write(t, v.data, c.app)
			v.expect(v.boot(c.second), c.conflicts, c.want)
		})
	}
}

func TestAMountedFileStaysWithItsJournal(t *testing.T) {
	v := newVM(t, t.TempDir())
	v.seed.File, v.seed.Target = true, "/app/db"
	v.boot(tree{"db": "1"})
	write(t, v.Root, tree{"app/db-wal": "app"})
	v.expect(v.boot(tree{"db": "2"}), "both-changed db db.from-local", tree{"db": "1", "db.from-local": "2"})
}

func TestConflictLastsUntilItIsSettled(t *testing.T) {
	const conflict = "both-changed a a.from-local"
	start := func() *vm {
		v := newVM(t, t.TempDir())
		v.boot(tree{"a": "1"})
		write(t, v.data, tree{"a": "app"})
		v.boot(tree{"a": "2"})
		v.expect(v.boot(tree{"a": "2"}), conflict, tree{"a": "app", "a.from-local": "2"})
		v.expect(v.boot(tree{"a": "3"}), conflict, tree{"a": "app", "a.from-local": "3"})
		return v
	}
	v := start() // the release is undone
	v.expect(v.boot(tree{"a": "1"}), "", tree{"a": "app"})
	v = start() // the app's version wins
	write(t, v.data, tree{"a.from-local": ""})
	v.expect(v.boot(tree{"a": "3"}), "", tree{"a": "app"})
	v = start() // the local version wins, and later edits arrive
	write(t, v.data, tree{"a": "3"})
	v.expect(v.boot(tree{"a": "4"}), "", tree{"a": "4"})
}

func TestDeletingADownloadDeletesNothing(t *testing.T) {
	v := newVM(t, t.TempDir())
	write(t, v.data, tree{"photo": "app"})
	v.boot(tree{"photo": "app"})
	v.expect(v.boot(nil), "kept photo", tree{"photo": "app"})
}

func TestMissingSourceChangesNothing(t *testing.T) {
	v := newVM(t, t.TempDir())
	v.boot(tree{"a": "1"})
	v.seed.Missing = true
	v.expect(v.boot(nil), "", tree{"a": "1"})

	v = newVM(t, t.TempDir())
	write(t, v.Root, tree{"etc/app.conf": "the image's"})
	v.seed.Missing, v.seed.File, v.seed.Target = true, true, "/etc/app.conf"
	v.expect(v.boot(nil), "", tree{"app.conf": "the image's"})
	v.seed.Missing = false
	v.expect(v.boot(tree{"app.conf": "local"}), "", tree{"app.conf": "local"})
}

func TestSecretsMergeLikeFiles(t *testing.T) {
	v := newVM(t, t.TempDir())
	v.seed.Secrets = []run.SecretFile{{Path: "d/.env", Source: "s", Parts: 2}}
	if _, err := v.tryBoot(nil); err == nil {
		t.Error("the merge succeeded without the secret")
	}
	v.secrets["s"], v.secrets["s.1"] = []byte("A="), []byte("1")
	v.expect(v.boot(nil), "", tree{"d/.env": "A=1"})
	v.secrets["s.1"] = []byte("2")
	v.expect(v.boot(nil), "", tree{"d/.env": "A=2"})
	clear(v.secrets)
	v.expect(v.boot(nil), "", tree{"d/.env": "A=2"})
}

func TestFilesBelongToTheApp(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root")
	}
	v := newVM(t, t.TempDir())
	expectOwners := func(want map[string]int) {
		t.Helper()
		for rel, uid := range want {
			info, err := os.Lstat(filepath.Join(v.data, rel))
			must(t, err)
			if got, _ := ownerOf(info); got != uid {
				t.Errorf("%s belongs to %d, want %d", rel, got, uid)
			}
		}
	}
	v.boot(tree{"a": "1", "d/b": "1"})
	must(t, errors.Join(os.Chown(filepath.Join(v.data, "a"), 33, 33), os.Chown(filepath.Join(v.data, "d"), 33, 33)))
	v.boot(tree{"a": "2", "d/b": "1", "d/e/c": "2"})
	expectOwners(map[string]int{".": 0, "a": 33, "d/b": 0, "d/e/c": 33})
	v.UID, v.GID = 1000, 1000
	v.boot(tree{"a": "2", "d/b": "1", "n": "3"})
	expectOwners(map[string]int{".": 1000, "a": 33, "d/b": 1000, "n": 1000})
}

func TestWritesToACopyAreCarriedOver(t *testing.T) {
	v := newVM(t, t.TempDir())
	upper := filepath.Join(v.Changes, "copy")
	write(t, upper, tree{"db": "rows", "both": "app", "up/photo": "jpeg", "chowned": "1"})
	must(t, os.Chtimes(filepath.Join(upper, "chowned"), packTime, packTime))
	must(t, unix.Mkfifo(filepath.Join(upper, "deleted"), 0)) // like a whiteout, it is not a file
	v.seed.Carry = []run.Carry{{From: "/copy", Compared: true, Edited: []string{"both", "chowned", "new"}}}
	local := tree{"db": "empty", "both": "2", "chowned": "2", "deleted": "1", "same": "1", "new": "2"}
	want := tree{"db": "rows", "both": "app", "both.from-local": "2", "up/photo": "jpeg", "chowned": "2", "same": "1", "new": "2"}
	const conflict = "both-changed both both.from-local"
	v.expect(v.boot(local), conflict, want)

	write(t, v.data, tree{"up/photo": ""})
	delete(want, "up/photo")
	v.expect(v.boot(local), conflict, want)

	// The release is undone, and the old one writes more.
	write(t, upper, tree{"db": "more rows", "same": "app"})
	want["db"], want["same"] = "more rows", "app"
	v.expect(v.boot(local), conflict, want)

	must(t, os.RemoveAll(v.Changes)) // a new disk
	v.expect(v.boot(local), conflict, want)
}

func drawTree(t *rapid.T, label, version string) tree {
	files := tree{}
	for _, top := range []string{"a", "b"} {
		names := rapid.SampledFrom([][]string{nil, {top}, {top + "/x"}, {top + "/x", top + "/y/z"}}).Draw(t, label)
		for _, name := range names {
			files[name] = rapid.SampledFrom([]string{"", "#!", "-> "}).Draw(t, name) + version + rapid.SampledFrom([]string{"1", "2"}).Draw(t, name)
		}
	}
	return files
}

// A merge is interrupted at any step. The next boot has that seed again, or the previous one.
func TestCrashLosesNothing(t *testing.T) {
	parent := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		dir, err := os.MkdirTemp(parent, "")
		must(t, err)
		defer os.RemoveAll(dir)
		first, app, second := drawTree(t, "first", "local"), tree{}, drawTree(t, "second", "local")
		last := rapid.SampledFrom([]tree{first, second}).Draw(t, "last")
		v := newVM(t, dir)
		v.boot(first)
		if rapid.Bool().Draw(t, "the app writes") {
			app = drawTree(t, "app", "app")
			for name := range app {
				if top, _, nested := strings.Cut(name, "/"); nested && first[top] != "" {
					write(t, v.data, tree{top: "/"})
				}
			}
			write(t, v.data, app)
		}
		crash, steps := errors.New("crash"), rapid.IntRange(0, 12).Draw(t, "steps")
		v.beforeChange = func() error {
			if steps--; steps < 0 {
				return crash
			}
			return nil
		}
		if _, err := v.tryBoot(second); !errors.Is(err, crash) {
			must(t, err)
		}
		v.beforeChange = nil
		v.boot(last)
		now := read(t, v.data)
		for name, text := range app {
			if now[name] != text {
				t.Fatalf("the app's %s is lost: %q", name, now)
			}
		}
		for name, text := range last {
			if text != first[name] && !slices.Contains(slices.Collect(maps.Values(now)), text) {
				t.Fatalf("the local %s has not arrived: %q", name, now)
			}
		}
		if len(app) == 0 && !reflect.DeepEqual(now, last) {
			t.Fatalf("the volume has %q, want %q", now, last)
		}
	})
}

func TestFullDiskStopsOnlyAMergeWithChanges(t *testing.T) {
	v := newVM(t, t.TempDir())
	v.boot(tree{"a": "1"})
	v.Sync = func() error { return unix.ENOSPC }
	if _, err := v.tryBoot(tree{"a": "2"}); !errors.Is(err, unix.ENOSPC) {
		t.Errorf("got %v", err)
	}
	v.expect(v.boot(tree{"a": "1", "ignored": ""}), "", tree{"a": "1"}) // another release with the same files
}

func TestDamagedStateLosesNothing(t *testing.T) {
	v := newVM(t, t.TempDir())
	v.boot(tree{"a": "1", "b": "1"})
	for rel := range read(t, filepath.Join(v.Volumes, stateFolder)) {
		write(t, filepath.Join(v.Volumes, stateFolder), tree{rel: "{"})
	}
	v.expect(v.boot(tree{"a": "2"}), "both-changed a a.from-local", tree{"a": "1", "a.from-local": "2", "b": "1"})
}

func FuzzDecodeState(f *testing.F) {
	f.Add([]byte(`{"conflicts":[{"path":"YQ==","copy":"Yg=="}]} [{"path":"YQ==","base":{"kind":1},"next":{}}]`))
	f.Add([]byte(`{} [{"path":"Li4vYQ=="}]`))
	f.Fuzz(func(t *testing.T, text []byte) {
		h, records, _ := decodeState(bytes.NewReader(text), true) // an error comes with neither
		for _, c := range h.Conflicts {
			records = append(records, record{Path: c.Path}, record{Path: c.Copy})
		}
		for _, r := range records {
			if !strings.HasPrefix(filepath.Join("/top", string(r.Path)), "/top/") {
				t.Errorf("%q is outside the volume", r.Path)
			}
		}
	})
}

func TestUploadsLeaveOnlyByName(t *testing.T) {
	v := newVM(t, t.TempDir())
	boot := func(n Notes, files, want tree) {
		t.Helper()
		text, err := json.Marshal(n)
		must(t, err)
		write(t, v.Root, tree{"seed" + NotesSuffix: string(text)})
		v.expect(v.boot(files), "", want)
	}
	photo := [][]byte{[]byte("d/photo")}
	v.boot(tree{"code": "1", "d/photo": "jpeg"})
	all := tree{"code": "2", "new": "2", "d/photo": "jpeg"}
	boot(Notes{Uploads: photo}, all, all)
	boot(Notes{}, tree{"code": "1"}, tree{"code": "1", "d/photo": "jpeg"}) // a rollback
	boot(Notes{}, tree{"code": "3"}, tree{"code": "3", "d/photo": "jpeg"})
	boot(Notes{Removed: photo}, tree{"code": "4"}, tree{"code": "4"})

	boot(Notes{Handover: "1"}, tree{"a": "1"}, tree{"a": "1", "code": "4"})
	boot(Notes{Handover: "1"}, tree{"b": "1"}, tree{"b": "1", "code": "4"})
}
