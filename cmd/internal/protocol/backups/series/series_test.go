package series

import (
	"bytes"
	"errors"
	"iter"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/crdt/stmt"
)

func imageOf(blocks int64, seed uint64) image {
	m := image{size: 3 * pageBlocks * BlockSize, blocks: map[int64]uint64{}, pack: "one"}
	for i := range blocks {
		m.blocks[i] = seed + 2*uint64(i)
	}
	return m
}

// checkListed fails unless there is a backup, and each one restores to one of the images that it may have.
func checkListed(t tb, s Series, known map[string]image, maybe ...image) []Backup {
	t.Helper()
	list, err := s.List(ctx)
	must(t, err)
	if len(known) > 0 && len(list) == 0 {
		t.Fatalf("no backup is left")
	}
	for _, b := range list {
		must(t, b.Problem)
		if m, ok := known[b.ID]; ok {
			must(t, restores(s, b.ID, m))
		} else if at := slices.IndexFunc(maybe, func(m image) bool { return restores(s, b.ID, m) == nil }); at >= 0 {
			known[b.ID] = maybe[at].clone()
		} else {
			t.Fatalf("backup %s has data that nobody wrote", b.ID)
		}
	}
	return list
}

func TestEveryListedBackupRestoresAfterAnyHistory(t *testing.T) {
	t.Parallel()
	parent := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		dir, err := os.MkdirTemp(parent, "")
		must(t, err)
		folder := place.Folder{Dir: dir}
		s, hosts := seriesIn(folder), []*host{newHost(nodeA), newHost(nodeB)}
		m, known := image{size: 2*pageBlocks*BlockSize - 4096, blocks: map[int64]uint64{}, pack: "one"}, map[string]image{}
		for range rapid.IntRange(1, 4).Draw(t, "backups") {
			for range rapid.IntRange(0, 4).Draw(t, "changes") {
				i := rapid.SampledFrom([]int64{0, 1, 2, pageBlocks - 1, pageBlocks, blockCount(m.size) - 1}).Draw(t, "block")
				switch seed := rapid.Uint64Range(0, 7).Draw(t, "content"); seed {
				case 5:
					delete(m.blocks, i)
				case 6:
					m.size += 3 * BlockSize
				case 7:
					m.pack += "+"
				default:
					m.blocks[i] = seed
				}
			}
			h, left := rapid.SampledFrom(hosts).Draw(t, "node"), 1000
			if rapid.Bool().Draw(t, "crashes") {
				left = rapid.IntRange(0, 30).Draw(t, "operations before the crash")
			}
			crashing := seriesIn(hookedPlace{folder, func() error {
				if left--; left < 0 {
					return place.ErrUnavailable
				}
				return nil
			}})
			crashing.DraftFile = filepath.Join(dir, stmt.KeyOf(h.key).String())
			b, err := h.write(crashing, m, rapid.IntRange(0, 9).Draw(t, "full") == 9)
			if err == nil {
				known[b.ID] = m.clone()
				err = crashing.Prune(ctx, stmt.KeyOf(h.key), Keep{Last: rapid.IntRange(1, 2).Draw(t, "keep")})
			}
			if left >= 0 && !errors.Is(err, ErrBusy) {
				must(t, err)
			}
			if list := checkListed(t, s, known); b.ID != "" && list[len(list)-1].ID != b.ID {
				t.Fatalf("the newest backup is %s, want %s", list[len(list)-1].ID, b.ID)
			}
		}
	})
}

// Two nodes run one replica during a partition. Each takes some steps in the place, and then lets the other go on.
func TestTwoNodesNeverDeleteWhatTheOtherNeeds(t *testing.T) {
	t.Parallel()
	start, first := memoryPlace{}, imageOf(2, 2)
	b, err := newHost(nodeA).write(seriesIn(start), first, false)
	must(t, err)
	rapid.Check(t, func(t *rapid.T) {
		shared, known := maps.Clone(start), map[string]image{b.ID: first}
		var steps []func() (struct{}, bool)
		for n, key := range [][]byte{nodeA, nodeB} {
			// One node keeps the first backup's data, and the other replaces all of it.
			h, m := newHost(key), imageOf(2, uint64(2+100*n))
			next, stop := iter.Pull(func(yield func(struct{}) bool) {
				s := seriesIn(hookedPlace{shared, func() error { yield(struct{}{}); return nil }})
				b, err := h.write(s, m, false)
				must(t, err)
				known[b.ID] = m
				if err := s.Prune(ctx, stmt.KeyOf(key), Keep{Last: 1}); !errors.Is(err, ErrBusy) {
					must(t, err)
				}
			})
			defer stop()
			steps = append(steps, next)
		}
		for turn, n := range append(rapid.SliceOfN(rapid.IntRange(0, 24), 4, 4).Draw(t, "steps in turn"), 100, 100) {
			for range n {
				steps[turn%2]()
			}
		}
		checkListed(t, seriesIn(shared), known)
	})
}

func TestSecondBackupReadsAndStoresOnlyTheChanges(t *testing.T) {
	s, a, m := seriesIn(memoryPlace{}), newHost(nodeA), imageOf(150, 1) // more than one bundle
	m.blocks[500], m.blocks[2*pageBlocks] = 0, 1
	first, err := a.write(s, m, false)
	must(t, err)
	if first.Stored > 152*BlockSize || first.Node != stmt.KeyOf(nodeA) {
		t.Errorf("151 blocks, zeros and holes take %d bytes, from node %s", first.Stored, first.Node)
	}
	for n, c := range []struct {
		what            string
		h               *host
		changes         int64
		reads, maxBytes int
	}{
		{"no change", a, 0, 0, 0},
		{"three blocks", a, 3, 3, 3*BlockSize + 8<<10},
		{"another node", newHost(nodeB), 1, 152, BlockSize + 8<<10},
	} {
		for i := range c.changes {
			m.blocks[i] = uint64(1001 + 100*n)
		}
		b, err := c.h.write(s, m, false)
		must(t, err)
		if c.h.reads != c.reads || c.h.exports != 0 || b.Stored > int64(c.maxBytes) {
			t.Errorf("%s: read %d blocks and %d packs, and stored %d bytes", c.what, c.h.reads, c.h.exports, b.Stored)
		}
		must(t, restores(s, b.ID, m))
	}
}

func TestSpaceOfOverwrittenBlocksReturns(t *testing.T) {
	p, a, m := memoryPlace{}, newHost(nodeA), imageOf(20, 1)
	for round := range int64(20) { // each backup leaves one block that never changes again
		for i := round; i < 20; i++ {
			m.blocks[i] += 1000
		}
		_, err := a.write(seriesIn(p), m, false)
		must(t, errors.Join(err, seriesIn(p).Prune(ctx, stmt.KeyOf(nodeA), Keep{Last: 1})))
	}
	if p.bytes() > 2*20*BlockSize {
		t.Errorf("20 blocks take the space of %d", p.bytes()/BlockSize)
	}
}

func TestAnyDamageIsFoundAndMended(t *testing.T) {
	intact, a, m := memoryPlace{}, newHost(nodeA), imageOf(3, 2)
	b, err := a.write(seriesIn(intact), m, false)
	must(t, err)
	for name, data := range intact {
		for how, damage := range map[string][]byte{
			"flipped": slices.Concat(data[:len(data)/2], []byte{data[len(data)/2] ^ 1}, data[len(data)/2+1:]),
			"cut off": data[:len(data)-1], "longer": append(slices.Clone(data), 0), "empty": {},
		} {
			p := maps.Clone(intact)
			p[name] = damage
			if err := restores(seriesIn(p), b.ID, m); !errors.Is(err, ErrDamaged) {
				t.Errorf("%s %s gives %v", how, name, err)
			}
			next, err := a.write(seriesIn(p), m, how == "flipped") // a listing shows all other damage
			must(t, errors.Join(err, restores(seriesIn(p), next.ID, m)))
		}
	}
}

func TestPlaceLearnsAndForgesNothing(t *testing.T) {
	p, m := memoryPlace{}, imageOf(2, 2)
	s := seriesIn(p)
	b, err := newHost(nodeA).write(s, m, false)
	must(t, err)
	for name, data := range p {
		for _, plain := range []string{"row 2", "files of", "settings of"} {
			if bytes.Contains(data, []byte(plain)) {
				t.Errorf("%s shows %q", name, plain)
			}
		}
	}
	asNode, err := s.NewReader(nodeA, t.TempDir()) // it has the Key
	must(t, err)
	defer asNode.Close()
	if _, err := asNode.Download(ctx, b.ID); err == nil {
		t.Error("a node can read the backup")
	}
	stranger := s
	stranger.Key = Key{1}
	forged, err := newHost(nodeB).write(stranger, imageOf(1, 8), false)
	must(t, err)
	replayed := "20991231-000000-aaaaaaaa"
	p[s.path(indexFolder, replayed)] = p[s.path(indexFolder, b.ID)]
	for _, id := range []string{forged.ID, replayed} {
		if err := restores(s, id, m); !errors.Is(err, ErrDamaged) {
			t.Errorf("backup %s gives %v", id, err)
		}
	}
	before := maps.Clone(p)
	if err := s.Prune(ctx, stmt.KeyOf(nodeA), Keep{Last: 1}); !errors.Is(err, ErrNotFreed) || len(p) != len(before) {
		t.Errorf("beside unreadable backups, Prune gives %v, and leaves %d of %d objects", err, len(p), len(before))
	}
}

func TestOnlyOwnObjectsAreDeleted(t *testing.T) {
	dir := t.TempDir()
	s, other := seriesIn(place.Folder{Dir: dir}), seriesIn(place.Folder{Dir: dir})
	other.Slot = 1
	mine, err := newHost(nodeA).write(s, imageOf(1, 2), false)
	must(t, err)
	kept, err := newHost(nodeA).write(other, imageOf(1, 4), false)
	must(t, err)
	foreign := []string{s.path(dataFolder, "notes.txt"), s.path(indexFolder, "README"), s.path(begunFolder, "x"), s.path("x")}
	for _, name := range append(foreign, s.path(dataFolder, mine.ID+".9"+place.PartSuffix)) {
		must(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
	}
	must(t, errors.Join(s.Probe(ctx), s.Remove(ctx, mine.ID), restores(other, kept.ID, imageOf(1, 4))))
	left, err := filepath.Glob(filepath.Join(dir, s.path("*", "*")))
	if err != nil || len(left) != 3 || slices.ContainsFunc(left, func(name string) bool { return strings.Contains(name, mine.ID) }) {
		t.Errorf("the series has %v, %v; want only the foreign files", left, err)
	}
	if found, err := Find(ctx, s.Place, owner); err != nil || len(found) != 2 || found[1].Slot != 1 || found[1].Key != s.Key {
		t.Errorf("found %v, %v", found, err)
	}
}

func TestCrashedNodeDelaysSweepingForAWeek(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := memoryPlace{}
		crashing := seriesIn(hookedPlace{p, func() error {
			if len(p) > 1 {
				return errors.New("crashed")
			}
			return nil
		}})
		if _, err := newHost(nodeA).write(crashing, imageOf(1, 2), false); err == nil {
			t.Fatal("the backup has survived its crash")
		}
		own := maps.Clone(p)
		if err := seriesIn(own).Sweep(ctx, stmt.KeyOf(nodeA)); err != nil || len(own) > 0 {
			t.Errorf("the node itself leaves %d objects, %v", len(own), err)
		}
		if err := seriesIn(p).Sweep(ctx, stmt.KeyOf(nodeB)); !errors.Is(err, ErrBusy) || len(p) != 2 {
			t.Errorf("another node leaves %d objects at once, %v", len(p), err)
		}
		time.Sleep(abandonedAfter)
		if err := seriesIn(p).Sweep(ctx, stmt.KeyOf(nodeB)); err != nil || len(p) > 0 {
			t.Errorf("another node leaves %d objects after a week, %v", len(p), err)
		}
	})
}

func TestKeep(t *testing.T) {
	// Backups are named by their time in 2026, and listed in the order of their making. ! marks damage.
	for _, c := range []struct{ keep, have, expired string }{
		{"2", "01-01T01 01-01T02 01-01T03", "01-01T01"},
		{"daily=2", "01-01T01 01-05T01 01-05T02 03-09T01 03-09T02", "01-01T01 01-05T01 03-09T01"},
		{"last=1,weekly=2,monthly=3", "01-02T00 01-30T00 02-10T00 03-01T00 03-02T00 03-03T00", "01-02T00 03-02T00"},
		{"1", "01-01T01 01-02T01! 01-03T01!", "01-02T01!"},
		{"10", "01-01T01! 01-02T01! 01-03T01! 01-04T01", ""}, // all had lacked one object for a moment
		{"last=1,monthly=2", "01-01T01! 01-02T01! 02-01T01! 02-02T01", "01-01T01! 02-01T01!"},
		{"1", "01-01T01! 01-02T01!", ""},
		{"2", "01-01T01! 01-02T01 01-03T01! 01-04T01", "01-01T01!"},
		{"1", "12-31T01 01-01T01", "12-31T01"}, // a node's clock was wrong
	} {
		keep, err := ParseKeep(c.keep)
		must(t, err)
		var list []Backup
		for n, id := range strings.Fields(c.have) {
			b := Backup{ID: id, seq: uint64(n + 1)}
			b.Made, err = time.Parse("2006-01-02T15", "2026-"+strings.TrimSuffix(id, "!"))
			must(t, err)
			if strings.HasSuffix(id, "!") {
				b.Problem = ErrDamaged
			}
			list = append(list, b)
		}
		if got := strings.Join(keep.expired(list), " "); got != c.expired {
			t.Errorf("--keep %s of %s deletes %q, want %q", c.keep, c.have, got, c.expired)
		}
	}
	for _, bad := range []string{"", "0", "-1", "1001", "daily", "daily=1,daily=2", "yearly=1", "7d", "1,"} {
		if k, err := ParseKeep(bad); err == nil {
			t.Errorf("%q reads as %s", bad, k)
		}
	}
}
