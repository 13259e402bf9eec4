package dirsync

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/testing/testwait"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// disk is a watched ext4 on a loop device. It syncs nothing by itself.
type disk struct {
	t       *testing.T
	dir     string
	watcher *Watcher
	settled int
}

func newDisk(t *testing.T, obeysFlag bool) *disk {
	if _, err := os.Stat("/dev/loop-control"); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and loop devices")
	}
	d := &disk{t: t, dir: t.TempDir()}
	d.sh(`truncate -s 128M "$0"; mkfs.ext4 -q -N 40000 -E lazy_itable_init=0,lazy_journal_init=0 "$0"; mount -o loop,noatime,commit=3600 "$0" .`,
		filepath.Join(t.TempDir(), "image"))
	t.Cleanup(func() { must(t, unix.Unmount(d.dir, unix.MNT_DETACH)) })
	var err error
	d.watcher, err = newWatcher(Config{
		Disk: d.dir, IsScratch: func(folder string) bool { return folder == "/tmp" }, Log: slog.New(slog.NewTextHandler(failOnWrite{t}, nil)),
	}, obeysFlag)
	must(t, err)
	return d
}

type failOnWrite struct{ t *testing.T }

func (w failOnWrite) Write(p []byte) (int, error) {
	w.t.Errorf("%s", p)
	return len(p), nil
}

// run starts the watcher, which then finds the earlier events.
func (d *disk) run() {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error)
	go func() { ended <- d.watcher.Run(ctx) }()
	d.t.Cleanup(func() { cancel(); must(d.t, <-ended) })
}

func (d *disk) sh(script string, args ...string) {
	d.t.Helper()
	cmd := exec.Command("sh", append([]string{"-ec", script}, args...)...)
	cmd.Dir = d.dir
	if out, err := cmd.CombinedOutput(); err != nil {
		d.t.Fatalf("%s: %v: %s", script, err, out)
	}
}

func (d *disk) hasFlag(folder string) bool {
	f, err := os.Open(filepath.Join(d.dir, folder))
	must(d.t, err)
	defer f.Close()
	flags, err := unix.IoctlGetUint32(int(f.Fd()), unix.FS_IOC_GETFLAGS)
	must(d.t, err)
	return flags&dirsyncFlag != 0
}

// settle waits until the watcher has acted on all earlier events. The second round follows the whole batch of the first.
func (d *disk) settle() {
	for range 2 {
		d.settled++
		folder := fmt.Sprint("settled", d.settled)
		d.sh("mkdir $0; touch $0/db-journal", folder)
		testwait.Until(d.t, time.Minute, "the watcher catches up", func() bool { return d.hasFlag(folder) })
	}
}

// countFlushes returns how often the device was told to make its writes durable.
func (d *disk) countFlushes() int {
	var st unix.Stat_t
	must(d.t, unix.Stat(d.dir, &st))
	text, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(st.Dev), unix.Minor(st.Dev)))
	must(d.t, err)
	n, err := strconv.Atoi(strings.Fields(string(text))[15])
	must(d.t, err)
	return n
}

func TestOnlyFoldersWithAJournalHaveTheFlag(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		steps         []string // the watcher catches up after each
		with, without string
	}{
		"a journal":                   {[]string{"mkdir a b; touch a/db-journal b/db b/journal; rm a/db-journal"}, "a", ". b"},
		"a journal that is moved in":  {[]string{"mkdir a; touch new; mv new a/db-journal"}, "a", "."},
		"a folder with such a name":   {[]string{"mkdir -p a/my-journal"}, "", "a a/my-journal"},
		"a scratch folder":            {[]string{"mkdir tmp; touch tmp/db-journal"}, "", "tmp"},
		"a folder that is gone":       {[]string{"mkdir a b; touch a/db-journal b/db-journal; rm -r a"}, "b", "."},
		"new subfolders":              {[]string{"mkdir a; touch a/db-journal", "mkdir -p a/b/c a/d; mv a/d e"}, "a", "a/b a/b/c e"},
		"a subfolder with a database": {[]string{"mkdir a; touch a/db-journal", "mkdir -p a/b/c; touch a/b/db-journal"}, "a a/b", "a/b/c"},
		"a write-ahead log":           {[]string{"mkdir a; touch a/db-journal; rm a/db-journal", "touch a/db-wal"}, "", "a"},
		"a journal after such a log":  {[]string{"mkdir a; touch a/db-journal a/db-wal; rm a/*", "touch a/db-journal"}, "a", ""},
		"such a log beside a journal": {[]string{"mkdir a b; touch a/x-journal a/y-journal a/y-wal b/x-journal b/y-wal"}, "a b", ""},
		"an overlay": {[]string{
			"mkdir -p lower/a lower/b upper work root; mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work none root; touch root/a/db-journal root/b/db",
			"mkdir root/a/new",
		}, "upper/a", "upper upper/b upper/a/new"},
	} {
		t.Run(name, func(t *testing.T) {
			d := newDisk(t, true)
			d.run()
			for _, step := range c.steps {
				d.sh(step)
				d.settle()
			}
			for want, folders := range map[bool]string{true: c.with, false: c.without} {
				for folder := range strings.FieldsSeq(folders) {
					if got := d.hasFlag(folder); got != want {
						t.Errorf("%s has the flag: %v, want %v", folder, got, want)
					}
				}
			}
		})
	}
}

// With a late watcher, without the flag, and after lost events, a commit is at least synced soon.
func TestAnUnprotectedCommitIsSyncedAfterwards(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		obeysFlag bool
		before    string
	}{
		"the first commit":                    {true, "true"},
		"a file system that ignores the flag": {false, "true"},
		"a full queue":                        {true, "seq $(cat /proc/sys/fs/fanotify/max_queued_events) | xargs touch"},
	} {
		t.Run(name, func(t *testing.T) {
			d := newDisk(t, c.obeysFlag)
			d.sh(c.before + "; touch db-journal; sync -f .; rm db-journal")
			before := d.countFlushes()
			d.run()
			testwait.Until(t, time.Minute, "the disk is flushed", func() bool { return d.countFlushes() > before })
		})
	}
}

func TestALaterCommitIsSyncedBeforeItReturns(t *testing.T) {
	t.Parallel()
	d := newDisk(t, true)
	d.run()
	d.sh("touch db-journal")
	d.settle()
	const shutDown, withoutFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH
	d.sh("sync -f .; rm db-journal")
	must(t, unix.IoctlSetPointerInt(d.watcher.disk, shutDown, withoutFlush))
	d.sh(`cd /; cp "$(losetup -nO BACK-FILE "$(findmnt -no SOURCE "$0")")" "$1"; e2fsck -p -E journal_only "$1"
		debugfs -R ls "$1" >"$1.list"; grep -q settled1 "$1.list"; ! grep db-journal "$1.list"`, d.dir, filepath.Join(t.TempDir(), "copy"))
}

func FuzzParseEvents(f *testing.F) {
	f.Add([]byte("\x30\x00\x00\x00\x03\x00\x18\x00\x00\x01\x00\x00\x00\x00\x00\x00fd..pid.\x02\x00\x18\x00the fsid\x02\x00\x00\x00typeidx\x00"))
	f.Fuzz(func(t *testing.T, data []byte) {
		events, _ := parseEvents(nil, data) // most inputs are malformed
		size := 0
		for _, e := range events {
			size += unix.FAN_EVENT_METADATA_LEN + len(e.folder) + len(e.entry) + len(e.name)
		}
		if size > len(data) {
			t.Errorf("%d bytes gave events of %d", len(data), size)
		}
	})
}
