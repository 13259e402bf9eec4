package series

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/crdt/stmt"
)

// tb is what *testing.T and *rapid.T share.
type tb interface {
	Helper()
	Fatalf(format string, args ...any)
}

func must(t tb, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("%v", err)
	}
}

func keyOf(n byte) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n}, 32)) }

var (
	ctx                 = context.Background()
	owner, nodeA, nodeB = keyOf(1), keyOf(2), keyOf(3)
	instance            = strings.Repeat("a", 32)
)

func seriesIn(p place.Place) Series {
	return Series{Place: p, Owner: stmt.KeyOf(owner), Instance: instance, Key: DeriveKey(owner, instance)}
}

// image is a disk whose blocks are given by seeds. Seed 0 is a block that was overwritten with zeros.
type image struct {
	size   int64
	blocks map[int64]uint64
	pack   string
}

func (m image) clone() image {
	m.blocks = maps.Clone(m.blocks)
	return m
}

// fill gives a block data that does not compress if its seed is odd.
func fill(p []byte, seed uint64) {
	clear(p)
	if seed%2 == 1 {
		rand.NewChaCha8([32]byte(fmt.Appendf(nil, "%32d", seed))).Read(p)
	} else if seed != 0 {
		copy(p, fmt.Sprint("row ", seed))
	}
}

// host is a node with checkpoints of an image.
type host struct {
	key         ed25519.PrivateKey
	checkpoints map[string]image
	reads       int // blocks
	exports     int
}

func newHost(key ed25519.PrivateKey) *host { return &host{key: key, checkpoints: map[string]image{}} }

type hostDisk struct {
	*host
	now    image
	before *image
}

func (d hostDisk) Size() int64 { return d.now.size }
func (d hostDisk) MayDiffer(i int64) bool {
	return d.before == nil || d.before.blocks[i] != d.now.blocks[i]
}
func (d hostDisk) HasBlock(i int64) bool { _, ok := d.now.blocks[i]; return ok }
func (d hostDisk) ReadBlock(i int64, p []byte) error {
	d.reads++
	fill(p, d.now.blocks[i])
	return nil
}

func (h *host) write(s Series, m image, full bool) (Backup, error) {
	h.reads, h.exports = 0, 0
	return s.Write(ctx, h.key, full, func(since string) (Source, error) {
		name, d := fmt.Sprint(stmt.KeyOf(h.key), len(h.checkpoints)), hostDisk{host: h, now: m.clone()}
		if before, ok := h.checkpoints[since]; ok {
			d.before = &before
		}
		h.checkpoints[name] = d.now
		return Source{Name: "db", Checkpoint: name, Manifest: []byte("settings of " + m.pack), Disks: [diskCount]Disk{VolumesDisk: d}, Packs: []Pack{{m.pack, func(w io.Writer) error {
			h.exports++
			_, err := io.WriteString(w, "files of "+m.pack)
			return err
		}}}}, nil
	})
}

var errWrongData = errors.New("the backup reads without an error, but has other data")

// restores returns nil if a backup gives back exactly want.
func restores(s Series, id string, want image) error {
	r, err := s.NewReader(owner, "")
	if err != nil {
		return err
	}
	defer r.Close()
	c, err := r.Download(ctx, id)
	if err != nil {
		return err
	}
	pack, err := io.ReadAll(io.MultiReader(c.Packs()...))
	if err != nil {
		return err
	}
	var got []int64
	content := make([]byte, BlockSize)
	if err := c.EachBlock(ctx, VolumesDisk, func(i int64, p []byte) error {
		fill(content, want.blocks[i])
		if !bytes.Equal(p, content) {
			return fmt.Errorf("%w: block %d", errWrongData, i)
		}
		got = append(got, i)
		return nil
	}); err != nil {
		return err
	}
	used := slices.DeleteFunc(slices.Sorted(maps.Keys(want.blocks)), func(i int64) bool { return want.blocks[i] == 0 })
	if size, n := c.DiskSize(VolumesDisk); size != want.size || n != int64(len(used)) || !slices.Equal(got, used) || string(pack) != "files of "+want.pack || string(c.Manifest) != "settings of "+want.pack {
		return fmt.Errorf("%w: %d bytes, blocks %v, %q", errWrongData, size, got, pack)
	}
	return nil
}

// hookedPlace calls before ahead of each operation, which fails if before does.
type hookedPlace struct {
	place.Place
	before func() error
}

func (p hookedPlace) Put(ctx context.Context, name string, data []byte) error {
	if err := p.before(); err != nil {
		return err
	}
	return p.Place.Put(ctx, name, data)
}

func (p hookedPlace) Get(ctx context.Context, name string, limit int64) ([]byte, error) {
	if err := p.before(); err != nil {
		return nil, err
	}
	return p.Place.Get(ctx, name, limit)
}

func (p hookedPlace) List(ctx context.Context, folder string) ([]place.Entry, error) {
	if err := p.before(); err != nil {
		return nil, err
	}
	return p.Place.List(ctx, folder)
}

func (p hookedPlace) Delete(ctx context.Context, name string) error {
	if err := p.before(); err != nil {
		return err
	}
	return p.Place.Delete(ctx, name)
}

// memoryPlace is a flat place for the tests that need very many backups.
type memoryPlace map[string][]byte

func (p memoryPlace) Put(_ context.Context, name string, data []byte) error {
	p[name] = bytes.Clone(data)
	return nil
}

func (p memoryPlace) Get(_ context.Context, name string, limit int64) ([]byte, error) {
	data, ok := p[name]
	if !ok {
		return nil, fs.ErrNotExist
	} else if int64(len(data)) > limit {
		return nil, place.ErrTooLarge
	}
	return data, nil
}

func (p memoryPlace) List(_ context.Context, folder string) (list []place.Entry, _ error) {
	for name, data := range p {
		if rest, ok := strings.CutPrefix(name, folder+"/"); ok {
			list = append(list, place.Entry{Name: rest, Size: int64(len(data))})
		}
	}
	return list, nil
}

func (p memoryPlace) Delete(_ context.Context, name string) error {
	delete(p, name)
	return nil
}

func (p memoryPlace) bytes() (sum int) {
	for _, data := range p {
		sum += len(data)
	}
	return sum
}
