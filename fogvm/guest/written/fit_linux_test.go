package written

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/codes"
)

// update is the life of an app under one pack, and what the next pack makes of it.
type update struct {
	name       string
	pack, edit string // the scripts that build the first pack, and that turn it into the next
	// runs alternate between a start-up and what the app does once it is ready.
	runs      []string
	conflicts []string
	want      view // with the next pack; after a conflict, if the owner lets the data win
}

var updates = []update{
	{
		name: "data beside the code stays", pack: "put app/main v1", edit: "put app/main v2",
		runs: []string{"put app/key secret", `put app/shop.db order; put "$(printf 'app/\377')" upload`},
		want: view{"app/main": "v2", "app/key": "secret", "app/shop.db": "order", "app/\xff": "upload"},
	},
	{
		name: "chown -R hides no new file", pack: "put app/main v1; put app/lib same; put app/old/gone x; ln -s main app/link; ln app/lib app/twin",
		edit: "put app/main v2; rm -r app/old app/twin; put app/twin diff; ln -sf twin app/link",
		runs: []string{"chown -Rh 1000 app", "put app/shop.db order"},
		want: view{"app/main": "v2", "app/lib": "same", "app/twin": "diff", "app/link": "twin", "app/shop.db": "order"},
	},
	{
		name: "a filled-in template follows the pack", pack: "put a A; put b B; put c C", edit: "put a A2; rm c",
		runs: []string{"sed -i 's/$/ filled/' a b c"},
		want: view{"a": "A2", "b": "B filled"},
	},
	{
		name: "also on a disk with data", pack: "put a A; put b B; put c C", edit: "put a A2; put b B2; put c C2",
		runs: []string{"sed -i s/A/one/ a; chown 1000 c", "put shop.db order", "sed -i s/one/two/ a; put b filled; put c filled"},
		want: view{"a": "A2", "b": "B2", "c": "C2", "shop.db": "order"},
	},
	{
		name: "also after the entrypoint has run again", pack: "put conf PORT", edit: "put conf 'PORT HOST'",
		runs: []string{"sed -i s/PORT/80/ conf", "sed -i s/PORT/80/ conf"},
		want: view{"conf": "PORT HOST"},
	},
	{
		name: "noise goes", pack: "put app/main v1; put app/log/a.log ''", edit: "put app/main v2",
		runs: []string{"", "put var/log/app/a x; put var/cache/a x; put app/__pycache__/main x; put app/log/a.log x; put own/__pycache__/a x"},
		want: view{"app/main": "v2", "app/log/a.log": "", "own/__pycache__/a": "x"},
	},
	{
		name: "no link leads from noise to data", pack: "put main v1; mkdir var", edit: "put main v2",
		runs: []string{"", "put data/a x; ln -s ../data var/log; ln -s data .cache; mkdir var/cache; ln data/a var/cache/a; ln -s ../../data var/cache/b"},
		want: view{"main": "v2", "data/a": "x", "var/log": "../data", ".cache": "data"},
	},
	{
		name: "a deletion lasts until the pack changes the file", pack: "put a 1; put b 1; put setup/a 1; put demo/a 1", edit: "put a 2; put demo/b 1",
		runs: []string{"", "rm -r a b setup demo"},
		want: view{"a": "2", "demo/a": "1", "demo/b": "1"},
	},

	{
		name: "data in a file that the pack keeps", pack: "put main v1; db shop.db seed", edit: "put main v2",
		runs: []string{"", "db shop.db order"},
		want: view{"main": "v2", "shop.db": "order"},
	},
	{
		name: "data in a file that the pack loses", pack: "db data/shop.db seed", edit: "rm -r data",
		runs: []string{"", "db data/shop.db order"},
		want: view{"data/shop.db": "order"},
	},
	{
		name: "data in a file that the pack changes", pack: "put main v1; db shop.db seed", edit: "put main v2; db shop.db other",
		runs: []string{"chown 1000 main", "db shop.db order"}, conflicts: []string{"/shop.db"},
		want: view{"main": "v2", "shop.db": "order"},
	},
	{
		name: "data in a file that the pack gains", pack: "put main v1", edit: "put shop.db development",
		runs: []string{"", "put shop.db order"}, conflicts: []string{"/shop.db"},
		want: view{"main": "v1", "shop.db": "order"},
	},
	{
		name: "the pack gains the key to the data", pack: "put main v1", edit: "put key development",
		runs: []string{"put key generated", "put shop.db order"}, conflicts: []string{"/key"},
		want: view{"main": "v1", "key": "generated", "shop.db": "order"},
	},
	{
		name: "the pack gains a start-up file of an app without data", pack: "put main v1", edit: "put key development",
		runs: []string{"put key generated"},
		want: view{"main": "v1", "key": "development"},
	},
	{
		name: "the pack gains the data itself", pack: "put main v1", edit: "put notes text",
		runs: []string{"", "put notes text"},
		want: view{"main": "v1", "notes": "text"},
	},
	{
		name: "the pack changes only the mode of data", pack: "put notes seed", edit: "chmod 600 notes",
		runs: []string{"", "put notes text"},
		want: view{"notes": "text"},
	},
	{
		name: "data that a later start-up rewrites", pack: "put a seed; put b seed", edit: "put a other; put b other",
		runs:      []string{"put a migrated", "put a order; put b order", "sed -i s/order/order,migrated/ a; put b order,migrated"},
		conflicts: []string{"/a", "/b"}, want: view{"a": "order,migrated", "b": "order,migrated"},
	},
	{
		name: "data that a later start-up renames", pack: "put a seed; put b seed", edit: "put a other; put b other; put c other",
		runs:      []string{"put a migrated", "put 1 x; put 2 y; put 3 z", "mv 1 a; mv 2 b; cp 3 c; rm 3"},
		conflicts: []string{"/a", "/b", "/c"}, want: view{"a": "x", "b": "y", "c": "z"},
	},
	{
		name: "a store that each start-up rewrites by a rename", pack: "put db.json seed", edit: "put db.json other",
		runs:      []string{"cp db.json new; mv new db.json", "put new order; mv new db.json", "cp db.json new; mv new db.json", "", "cp db.json new; mv new db.json"},
		conflicts: []string{"/db.json"}, want: view{"db.json": "order"},
	},
	{
		name: "a log that a later start-up folds into a snapshot", pack: "put a/db.json seed; put b/db.json seed; put conf one", edit: "put a/db.json other; put b/db.json other; put conf two",
		runs: []string{"put a/db.json loaded", "put a/changes order; put b/changes order",
			"mv a/changes a/new; cp a/new a/db.json; rm a/new; cp b/changes b/new; mv b/new b/db.json; : >b/changes; put conf filled"},
		conflicts: []string{"/a/db.json", "/b/db.json"}, want: view{"a/db.json": "order", "b/db.json": "order", "b/changes": "", "conf": "two"},
	},
	{
		name: "the only data, which a later start-up moves from another folder", pack: "put db.json seed", edit: "put db.json other",
		runs:      []string{"put db.json loaded", "put log/1 order", "cp log/1 db.json; rm log/1"},
		conflicts: []string{"/db.json"}, want: view{"db.json": "order"},
	},
	{
		name: "a template beside a database that recovers", pack: "put conf one", edit: "put conf two",
		runs: []string{"", "db shop.db order; put shop.db-wal order", "rm shop.db-wal; put conf filled"},
		want: view{"conf": "two", "shop.db": "order"},
	},

	{
		name: "data in a journal", pack: "db shop.db seed", edit: "db shop.db other",
		runs: []string{": >>shop.db", "put shop.db-wal order"}, conflicts: []string{"/shop.db"},
		want: view{"shop.db": "seed", "shop.db-wal": "order"},
	},
	{
		name: "data in the journal of a database that the pack loses", pack: "db shop.db seed", edit: "rm shop.db",
		runs: []string{": >>shop.db", "put shop.db-journal order"},
		want: view{"shop.db": "seed", "shop.db-journal": "order"},
	},
	{
		name: "a later start-up moves data from a journal into a start-up file", pack: "db shop.db seed", edit: "db shop.db other",
		runs:      []string{"db shop.db migrated", "put shop.db-wal order", "db shop.db migrated,order; rm shop.db-wal"},
		conflicts: []string{"/shop.db"}, want: view{"shop.db": "migrated,order"},
	},
	{
		name: "a database without data goes with its journals", pack: "db a.db seed; db b.db seed; db c.db seed; put c.db-wal seed",
		edit: "db a.db other; rm b.db; db c.db other; put c.db-wal other",
		runs: []string{"chown 1000 *; put a.db-journal migration; put b.db-wal migration"},
		want: view{"a.db": "other", "c.db": "other", "c.db-wal": "other"},
	},
	{
		name: "no journal of the pack reaches the app's database", pack: "db a.db seed; put a.db-wal one; db b.db seed; put b.db-wal one",
		edit: "put a.db-wal two; put b.db-wal two; put c.db-wal development",
		runs: []string{"", "db a.db order; rm a.db-wal; put b.db-wal order; : >>b.db; db c.db order"},
		want: view{"a.db": "order", "b.db": "seed", "b.db-wal": "order", "c.db": "order"},
	},

	{
		name: "the pack adds files to the app's folder", pack: "put main v1", edit: "put uploads/index.html page",
		runs: []string{"", "put uploads/a x"},
		want: view{"main": "v1", "uploads/a": "x", "uploads/index.html": "page"},
	},
	{
		name: "a folder that each start makes again", pack: "put dist/a v1", edit: "put dist/a v2",
		runs: []string{"rm -r dist; put dist/b built"},
		want: view{"dist/a": "v2"},
	},
	{
		name: "data in such a folder, which the pack keeps or thins out", pack: "put main v1; put data/a x; put data/b x", edit: "put main v2; rm data/b",
		runs: []string{"rm -r data; mkdir data", "put data/shop.db order"},
		want: view{"main": "v2", "data/shop.db": "order"},
	},
	{
		name: "data in such a folder, which the pack changes", pack: "put data/a v1", edit: "put data/a v2",
		runs: []string{"rm -r data; mkdir data", "put data/shop.db order"}, conflicts: []string{"/data"},
		want: view{"data/shop.db": "order"},
	},
	{
		name: "a renamed folder of the pack", pack: "put main v1; put seed/a x", edit: "put main v2",
		runs: []string{"", "mv seed live; put live/b y"},
		want: view{"main": "v2", "live/a": "x", "live/b": "y"},
	},
	{
		name: "a file becomes a folder, and a folder a file or link", pack: "put a 1; put b/a 1; put b/gone 1; put c/a 1", edit: "rm -r a b c; put a/a 2; put b 2; ln -s a c",
		runs: []string{"chown -R 1000 .", "rm b/gone"},
		want: view{"a/a": "2", "b": "2", "c": "a"},
	},
	{
		name: "the same with data", pack: "put a 1; put b/a 1", edit: "rm -r a b; put a/a 2; put b 2",
		runs: []string{"", "put a order; put b/new order"}, conflicts: []string{"/a", "/b"},
		want: view{"a": "order", "b/new": "order"},
	},
	{
		name: "the pack gets a link to the app's data", pack: "put uploads/.keep ''", edit: "rm -r uploads; ln -s store uploads",
		runs: []string{"chown -R 1000 uploads", "put store/.keep ''"},
		want: view{"uploads": "store", "store/.keep": ""},
	},
}

// play leaves the app running, and returns the next pack.
func (u update) play(m *machine) (next Pack) {
	pack := m.build(u.pack)
	for i, script := range u.runs {
		if i%2 == 1 {
			m.run(script)
			continue
		}
		if i > 0 {
			m.stop()
		}
		m.start(pack, script)
	}
	return m.build(u.pack + "\n" + u.edit)
}

func TestUpdate(t *testing.T) {
	for _, u := range updates {
		t.Run(u.name, func(t *testing.T) {
			m := newMachine(t, needMounts(t))
			next := u.play(m)
			if got := m.askForConflicts(next); !slices.Equal(got, u.conflicts) {
				t.Errorf("the old guest finds the conflicts %q, want %q", got, u.conflicts)
			}
			m.stop()
			if got := m.boot(next); !slices.Equal(got, u.conflicts) {
				t.Fatalf("the new guest finds the conflicts %q, want %q", []string(got), u.conflicts)
			}
			if u.conflicts != nil {
				m.setup.RefusesConflicts = false
				m.start(next, "")
			}
			if !slices.Equal(m.hidden, u.conflicts) {
				t.Errorf("data is said to hide %q, want %q", m.hidden, u.conflicts)
			}
			m.wantView(u.want)

			m.stop()
			m.setup.RefusesConflicts = true
			m.start(m.build(u.pack+"\n"+u.edit), "") // the owner is asked once
			m.wantView(u.want)
		})
	}
}

func TestFitGoesOnAfterAPowerCut(t *testing.T) {
	for _, u := range updates {
		t.Run(u.name, func(t *testing.T) {
			m := newMachine(t, needMounts(t))
			next := u.play(m)
			m.stop()
			m.interruptFit(m.build("put other x"), 1)
			m.interruptFit(next, 1)
			m.setup.RefusesConflicts = false
			m.start(next, "")
			m.wantView(u.want)
		})
	}
}

func TestRefusedPackChangesNothing(t *testing.T) {
	m := newMachine(t, needMounts(t))
	const pack = "put app/main v1; put app/conf TEMPLATE; put app/old x; put app/setup x; put lib/a x; db app/shop.db seed;"
	m.setup.Ephemeral = []string{"/out"}
	m.start(m.build(pack), "chown -R 1000 app; put app/conf filled; rm app/setup; put lib/key secret")
	m.run("db app/shop.db order; put out/a x; put thumbnails/a x")
	before := m.describe()
	m.stop()

	m.setup.Ephemeral = []string{"/thumbnails"}
	if m.boot(m.build(pack+"for f in app/*; do put $f other; done; rm app/old; chmod 700 lib; put app/shop.db-wal x")) == nil {
		t.Fatal("the pack is accepted")
	}
	m.setup.Ephemeral = []string{"/out"}
	m.start(m.pack, "")
	if got := m.describe(); !maps.Equal(got, before) {
		t.Errorf("the previous pack finds %q, want %q", got, before)
	}
}

func TestFileThatCannotMakeWayFailsThePack(t *testing.T) {
	m := newMachine(t, needMounts(t))
	m.start(m.build("put main v1"), "chown 1000 main")
	m.stop()
	stuck := filepath.Join(m.home, UpperFolder, "main")
	check(t, unix.Mount(stuck, stuck, "", unix.MS_BIND, ""))
	defer func() { check(t, unix.Unmount(stuck, 0)) }()
	next := m.build("put main v2")
	m.mountPack(next)
	defer m.unmountPack()
	for range 2 {
		if _, err := Fit(m.home, next); !errors.Is(err, ErrUnfit) {
			t.Errorf("got %v, although the old file would run", err)
		}
	}
}

func TestRollbackKeepsTheDataOfBothPacks(t *testing.T) {
	m := newMachine(t, needMounts(t))
	const entrypoint = "chown -R 1000 .; sed -i s/PORT/80/ conf"
	first, second := m.build("put main v1; put conf 'v1 PORT'"), m.build("put main v2; put conf 'v2 PORT'; put new x")
	m.start(first, entrypoint)
	m.run("put orders/1 x")
	m.stop()
	m.start(second, entrypoint)
	m.wantView(view{"main": "v2", "conf": "v2 80", "new": "x", "orders/1": "x"})
	m.run("put orders/2 x")
	m.stop()
	m.start(first, entrypoint)
	m.wantView(view{"main": "v1", "conf": "v1 80", "orders/1": "x", "orders/2": "x"})
	if _, err := os.Stat(filepath.Join(m.home, asideFolder)); !os.IsNotExist(err) {
		t.Errorf("the files that have made way still take space: %v", err)
	}
}

func TestRestartRemovesNothing(t *testing.T) {
	m := newMachine(t, needMounts(t))
	m.setup.Ephemeral = []string{"/out"}
	m.start(m.build("put main v1"), "put var/log/a x; put __pycache__/a x; put out/a x")
	before := m.view()
	m.cutPower()
	m.start(m.pack, "")
	m.wantView(before)
}

// A guest whose whole disk is ephemeral never calls Begin.
func TestDiskThatNobodyFollows(t *testing.T) {
	m := newMachine(t, needMounts(t))
	boot := func(p Pack, script string, want view) {
		t.Helper()
		m.mountPack(p)
		_, err := Fit(m.home, p)
		check(t, err)
		m.mountRoot(p)
		m.wantView(want)
		m.run(script)
		m.cutPower()
	}
	first, second := m.build("put main v1"), m.build("put main v2")
	boot(first, "put var/log/a x; put b x", view{"main": "v1"})
	boot(first, "", view{"main": "v1", "var/log/a": "x", "b": "x"})
	check(t, SetEphemeral(m.home, []string{"/"}))
	boot(second, "put c x", view{"main": "v2"})
	boot(second, "", view{"main": "v2", "c": "x"})
	boot(first, "", view{"main": "v1"})
}

func TestEphemeralPathsAreThoseOfTheNewRelease(t *testing.T) {
	dir := needMounts(t)
	for _, isKnownToFit := range []bool{false, true} {
		m := newMachine(t, dir)
		m.setup.Ephemeral = []string{"/both", "/link/a", "/old"}
		m.start(m.build("put old/a seed; db new.db seed"), "")
		m.run("put both/a x; put old/a x; db new.db x; put new.db-wal x; put data/a x; ln -s data link")
		m.setup.Ephemeral = []string{"/both", "/link/a", "/new.db"}
		next := m.build("put old/a seed; db new.db other")
		if got := m.askForConflicts(next); got != nil {
			t.Errorf("the old guest finds the conflicts %q", got)
		}
		m.stop()
		if isKnownToFit {
			check(t, SetEphemeral(m.home, m.setup.Ephemeral))
		}
		m.start(next, "")
		m.wantView(view{"old/a": "x", "new.db": "other", "data/a": "x", "link": "data"})
		if (m.refits == 0) != isKnownToFit || m.refits > 1 {
			t.Errorf("the guest has rebooted %d times; Fit knew the paths: %v", m.refits, isKnownToFit)
		}
	}
}

func TestMounts(t *testing.T) {
	m := newMachine(t, needMounts(t))
	m.setup.Mounted = []string{"/conf"}
	m.start(m.build("put data/shop.db seed"), "put conf ''")
	m.run("put data/shop.db order")
	m.stop()
	m.setup.Mounted = []string{"/data"} // the new volume starts with what the app has seen
	m.start(m.build("put data/shop.db other; put conf packed"), "")
	m.wantView(view{"data/shop.db": "order", "conf": "packed"})
	if len(m.hidden) > 0 {
		t.Errorf("data is said to hide %q", m.hidden)
	}
}

func TestOwnersAndModes(t *testing.T) {
	m := newMachine(t, needMounts(t))
	const pack = "put own/same x; put own/script x; put packed/a x;"
	m.start(m.build(pack), "chown -R 1000 own; put packed/key secret")
	m.stop()
	m.start(m.build(pack+"chmod 755 own/script; chown 2000 own packed"), "")
	for name, want := range map[string]access{
		"own": {fs.ModeDir | 0o755, 1000, 0}, "own/same": {0o644, 1000, 0}, "own/script": {0o755, 0, 0}, "packed": {fs.ModeDir | 0o755, 2000, 0},
	} {
		if info, stat := m.stat(name); (access{info.Mode(), stat.Uid, stat.Gid}) != want {
			t.Errorf("%s has the mode %v and the owner %d, want %v", name, info.Mode(), stat.Uid, want)
		}
	}
}

// The files of an image keep their times, which each build changes.
func TestCopyOfAFileWithANewTimeIsNoData(t *testing.T) {
	m := newMachine(t, needMounts(t))
	m.start(m.build("put main v1; touch -d 2020-01-01 main"), "chown 1000 main")
	m.stop()
	m.start(m.build("put main v1; touch -d 2021-01-01 main"), "chown 1000 main")
	m.wantLevel(codes.WrittenNothing)
}

func TestStartUpFilesBecomeOlderThanThePack(t *testing.T) {
	m := newMachine(t, needMounts(t))
	m.start(m.build("put main.c v1"), "put main.o v1; put linked x")
	m.run("put order x; ln linked kept")
	order, _ := m.stat("order")
	kept, _ := m.stat("kept")
	m.stop()
	before, err := os.ReadFile(filepath.Join(m.home, recordFile))
	check(t, err)
	next := m.build("put main.c v2")
	m.interruptFit(next, 0)
	check(t, os.WriteFile(filepath.Join(m.home, recordFile), before, 0o600)) // the new record has not reached the disk
	m.start(next, "[ main.o -ot main.c ]")
	for _, was := range []fs.FileInfo{order, kept} {
		if now, _ := m.stat(was.Name()); !now.ModTime().Equal(was.ModTime()) {
			t.Errorf("the time of %s has changed to %v", was.Name(), now.ModTime())
		}
	}
	compiled, err := m.disk.upper.find("/main.o")
	check(t, err)
	if c, err := m.disk.classify(compiled); c != startUp || err != nil {
		t.Errorf("with its new time, main.o has the class %d: %v", c, err)
	}
}

func TestLayersThatBothPacksHave(t *testing.T) {
	m := newMachine(t, needMounts(t))
	layer := func(script string) Layer { return m.build(script).Layers[0] }
	base := layer("put same base; put uncovered base; put covered base; db shop.db seed")
	m.start(packOf(layer("put uncovered top1"), base), "chown 1000 *")
	m.run("db shop.db order")
	m.cutPower()
	m.start(packOf(layer("put covered top2"), base), "")
	m.wantView(view{"same": "base", "uncovered": "base", "covered": "top2", "shop.db": "order"})
	if _, stat := m.stat("same"); stat.Uid != 1000 || len(m.hidden) > 0 {
		t.Errorf("an unchanged file has the owner %d; data is said to hide %q", stat.Uid, m.hidden)
	}
}

// An edit that keeps the size also keeps the inode number and the time in the layer that is built from it.
func TestFileOfANewLayerIsCompared(t *testing.T) {
	m := newMachine(t, needMounts(t))
	m.start(m.build("put app/main v1"), "chown -R 1000 app")
	m.stop()
	folder := m.pack.Layers[0].Folder
	m.runIn(folder, "put app/main v2; touch -r app app/main")
	m.start(packOf(Layer{ID: "rebuilt", Folder: folder}), "")
	m.wantView(view{"app/main": "v2"})
}

// Without a record of the previous pack's file, nobody knows whether the new pack changes it.
func TestUnknownFilesAreDataButNoConflict(t *testing.T) {
	const pack = "put app/main v1; put app/lib same; put app/shop.db seed; put app/setup x;"
	for name, damage := range map[string]func(record string, m *machine) error{
		"a power cut before the next record": func(string, *machine) error { return nil },
		"an empty record":                    func(record string, _ *machine) error { return os.Truncate(record, 0) },
		"a flipped bit": func(record string, _ *machine) error {
			stored, err := os.ReadFile(record)
			if err != nil {
				return err
			}
			stored[len(stored)-2] ^= 1
			return os.WriteFile(record, stored, 0o600)
		},
		"a disk of bac285a6": func(record string, m *machine) error {
			check(m.t, os.Remove(record))
			return os.WriteFile(filepath.Join(m.home, layersFile), []byte(m.pack.Name), 0o600)
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, needMounts(t))
			m.start(m.build(pack), "")
			m.run("chown -R 1000 app; put app/shop.db order; put app/upload x; rm app/setup; put app/__pycache__/main x")
			m.cutPower()
			check(t, damage(filepath.Join(m.home, recordFile), m))
			m.start(m.build(pack+"put app/main v2; put app/shop.db test"), "")
			m.wantView(view{"app/main": "v2", "app/lib": "same", "app/shop.db": "order", "app/upload": "x"})
			if want := []string{"/app/setup", "/app/shop.db"}; !slices.Equal(m.hidden, want) {
				t.Errorf("data is said to hide %q, want %q", m.hidden, want)
			}
			m.wantLevel(codes.WrittenData)
		})
	}
}

func TestRecordOfARunningAppSurvivesAPowerCut(t *testing.T) {
	m := newMachine(t, needMounts(t))
	m.start(m.build("put a seed; put b seed"), "")
	m.run("put a order; put b order")
	check(t, m.disk.Record(false))
	m.cutPower()
	if got := m.boot(m.build("put a seed; put b test")); !slices.Equal(got, []string{"/b"}) {
		t.Errorf("the conflicts are %q, want /b", []string(got))
	}
}

func TestDiskOfBac285a6RestartsUnchanged(t *testing.T) {
	m := newMachine(t, needMounts(t))
	pack := m.build("put main v1; put conf TEMPLATE")
	m.mountPack(pack)
	m.mountRoot(pack)
	m.run("put conf filled; put var/log/a x")
	m.cutPower()
	check(t, os.WriteFile(filepath.Join(m.home, layersFile), []byte(pack.Name), 0o600))
	m.start(pack, "")
	m.wantView(view{"main": "v1", "conf": "filled", "var/log/a": "x"})
	m.wantLevel(codes.WrittenData)
	if len(m.hidden) > 0 {
		t.Errorf("data is said to hide %q", m.hidden)
	}
}
