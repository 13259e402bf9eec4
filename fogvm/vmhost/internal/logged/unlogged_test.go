package logged

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
)

const (
	blockBytes = 4096
	diskBytes  = 1024 * blockBytes
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newUnlogged returns disks in a run directory, and a function that gives that a copy and returns the rule for its log.
func newUnlogged(t *testing.T) (d *Disks, path string, found func() copyrules.Rule) {
	run := filepath.Join(t.TempDir(), "web-0")
	path = filepath.Join(run, disks.DiskFile)
	must(t, errors.Join(os.Mkdir(run, 0o700), os.WriteFile(path, nil, 0o600), os.Truncate(path, diskBytes)))
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	must(t, err)
	d, err = Unlogged(SourceOf(run), file)
	must(t, err)
	return d, path, func() copyrules.Rule {
		files, err := disks.StartFiles(run)
		must(t, err)
		c, err := disklog.Create(files, 77, 1, true)
		must(t, err)
		must(t, c.Close())
		record := copyrules.FirstRecord(77, copyrules.Member{Node: stmt.Key{1}, ID: 1}, copyrules.Sync)
		return copyrules.Rule{Epoch: record.Epoch, Chosen: record}
	}
}

func blockOf(n int) []byte { return bytes.Repeat([]byte{byte(n%255 + 1)}, blockBytes) }

func TestUnloggedDiskIsItsFile(t *testing.T) {
	d, path, _ := newUnlogged(t)
	root, read := d.Disk(Root), make([]byte, 2*blockBytes)
	must(t, errors.Join(root.WriteAt(blockOf(0), 0), root.WriteAt(blockOf(1), blockBytes), root.Zero(0, blockBytes), root.Flush(), root.ReadAt(read, 0)))
	if d.IsDetached() || d.Log() != nil || root.Size() != diskBytes || root.WriteWouldWait() {
		t.Errorf("want a usable disk of %d bytes, without a log", diskBytes)
	}
	if n, isHole, err := root.Extent(blockBytes, blockBytes); n != blockBytes || isHole || err != nil {
		t.Errorf("the extent of a written block is %d, %v: %v", n, isHole, err)
	}
	must(t, d.Close())
	stored, err := os.ReadFile(path)
	if want := append(make([]byte, blockBytes), blockOf(1)...); err != nil || !bytes.Equal(read, want) || !bytes.HasPrefix(stored, want) {
		t.Errorf("the disk or its file differs from what was written: %v", err)
	}
	if err := root.WriteAt(blockOf(2), 0); err == nil || !d.IsDetached() {
		t.Error("a closed disk takes a write")
	}
}

func TestLogBeginsUnderRunningWrites(t *testing.T) {
	d, path, found := newUnlogged(t)
	rule, root := found(), d.Disk(Root)
	var writing sync.WaitGroup
	var writeErr error
	begun := make(chan struct{})
	writing.Go(func() {
		for n := 0; n < diskBytes/blockBytes-1 && writeErr == nil; n++ {
			writeErr = root.WriteAt(blockOf(n), int64(n)*blockBytes)
			if n == 0 {
				close(begun)
			}
		}
	})
	<-begun
	err := d.BeginLog(rule)
	writing.Wait()
	must(t, errors.Join(err, writeErr))

	before, err := d.Log().Status(t.Context())
	must(t, errors.Join(err, root.WriteAt(blockOf(diskBytes/blockBytes-1), diskBytes-blockBytes), root.Flush()))
	if after, err := d.Log().Status(t.Context()); err != nil || !before.Position.Before(after.Position) {
		t.Errorf("a later write has passed the log by: %v", err)
	}
	if err := d.BeginLog(rule); err == nil {
		t.Error("a second log has begun")
	}
	must(t, d.Close())
	stored, err := os.ReadFile(path)
	must(t, err)
	for n := range diskBytes / blockBytes {
		if !bytes.HasPrefix(stored[n*blockBytes:], blockOf(n)) {
			t.Fatalf("block %d is lost", n)
		}
	}
}

func TestDiskGoesOnIfItsLogCannotBegin(t *testing.T) {
	d, _, found := newUnlogged(t)
	root, read := d.Disk(Root), make([]byte, blockBytes)
	if err := d.BeginLog(copyrules.Rule{Epoch: 1}); err == nil {
		t.Fatal("a log has begun without a copy")
	}
	must(t, root.WriteAt(blockOf(1), 0))
	must(t, errors.Join(d.BeginLog(found()), root.ReadAt(read, 0), d.Close()))
	if !bytes.Equal(read, blockOf(1)) {
		t.Error("the write between the two attempts is lost")
	}
}
