package series

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"
	"sync"

	"github.com/klauspost/compress/zstd"

	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/crdt/seal"
)

// getObject returns an object as it is stored, if it matches the index.
func (s Series) getObject(ctx context.Context, name string, want object) ([]byte, error) {
	raw, err := s.Place.Get(ctx, s.path(dataFolder, name), want.Size)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, damaged("%s/%s is missing", dataFolder, name)
	case errors.Is(err, place.ErrTooLarge), err == nil && sha256.Sum256(raw) != want.Sum:
		return nil, damaged("%s/%s has changed since it was written", dataFolder, name)
	case err != nil:
		return nil, fmt.Errorf("read %s/%s: %w", dataFolder, name, err)
	}
	return raw, nil
}

func (s Series) openPage(raw []byte, p page, size int64) ([]entry, error) {
	plain, ok := s.Key.decrypt(raw, s.path(dataFolder, p.Object))
	if !ok {
		return nil, damaged("page %s cannot be decrypted", p.Object)
	}
	return decodePage(plain, p, size)
}

// Reader reads the backups of a series for their owner. It downloads each object once, into a
// temporary file without a name. It is not safe for concurrent use.
type Reader struct {
	series  Series
	owner   ed25519.PrivateKey
	zstd    *zstd.Decoder
	partial string // see ResumeIn
	spool   *os.File

	mu      sync.Mutex // for the transfers of Download
	end     int64
	spooled map[object]*io.SectionReader
}

// NewReader returns a Reader whose temporary file is in the folder dir.
func (s Series) NewReader(owner ed25519.PrivateKey, dir string) (*Reader, error) {
	decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(BlockSize))
	if err != nil {
		return nil, err
	}
	spool, err := os.CreateTemp(dir, "backup-*.tmp")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(spool.Name()); err != nil {
		return nil, errors.Join(err, spool.Close())
	}
	return &Reader{series: s, owner: owner, zstd: decoder, spool: spool, spooled: map[object]*io.SectionReader{}}, nil
}

// Close frees the temporary file, which each Content of the Reader needs.
func (r *Reader) Close() error {
	r.zstd.Close()
	return r.spool.Close()
}

// Content is a downloaded backup.
type Content struct {
	Backup
	Manifest []byte

	r *Reader
	x *index
}

// Download fetches and decrypts all objects of a backup. It checks them against the index, and leaves
// the check of each block to Content.EachBlock.
func (r *Reader) Download(ctx context.Context, id string) (*Content, error) {
	x, err := r.series.loadIndex(ctx, id)
	if err != nil {
		return nil, err
	}
	c := &Content{Backup: x.describe(id), r: r, x: x}
	if c.Manifest, err = c.OpenManifest(r.owner); err != nil {
		return nil, err
	}
	isPage := map[string]bool{}
	for _, d := range x.Disks {
		for _, p := range d.Pages {
			isPage[p.Object] = true
		}
	}
	lacking := slices.DeleteFunc(slices.Sorted(maps.Keys(x.Objects)), func(name string) bool { return r.spooled[x.Objects[name]] != nil })
	if r.partial != "" {
		if err := r.series.forEach(ctx, lacking, func(ctx context.Context, name string) error { return r.collect(ctx, name, x.Objects[name]) }); err != nil {
			return nil, err
		}
	}
	if err := r.series.forEach(ctx, lacking, func(ctx context.Context, name string) error {
		return r.spoolObject(ctx, name, x.Objects[name], isPage[name])
	}); err != nil {
		return nil, err
	}
	return c, nil
}

func (r *Reader) spoolObject(ctx context.Context, name string, o object, isPage bool) error {
	data, err := r.take(ctx, name, o)
	if err != nil {
		return err
	}
	if !isPage {
		if data, err = unseal(data, r.owner); err != nil {
			return damaged("%s/%s: %v", dataFolder, name, err)
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, err := r.spool.WriteAt(data, r.end); err != nil {
		return keepError(err)
	}
	r.spooled[o] = io.NewSectionReader(r.spool, r.end, int64(len(data)))
	r.end += int64(len(data))
	return nil
}

func keepError(err error) error {
	if err != nil {
		return fmt.Errorf("keep the backup on this machine: %w", err)
	}
	return nil
}

func unseal(box []byte, owner ed25519.PrivateKey) ([]byte, error) {
	plain, err := seal.Reader(bytes.NewReader(box), owner)
	if err != nil {
		return nil, err
	}
	return io.ReadAll(plain)
}

func (c *Content) openObject(name string) *io.SectionReader {
	return io.NewSectionReader(c.r.spooled[c.x.Objects[name]].Outer())
}

// Packs returns what the Export of each Source.Packs has written, in order.
func (c *Content) Packs() (packs []io.Reader) {
	for _, p := range c.x.Packs {
		var pieces []io.Reader
		for _, name := range p.Pieces {
			pieces = append(pieces, c.openObject(name))
		}
		packs = append(packs, io.MultiReader(pieces...))
	}
	return packs
}

// PacksID is equal for two backups that have the same objects for their packs.
func (c *Content) PacksID() string { return fmt.Sprint(c.x.Packs) }

// DiskSize returns the bytes of a disk, or 0 if the backup lacks it, and how many of its blocks are not
// all zeros.
func (c *Content) DiskSize(disk int) (size, blocks int64) {
	for _, p := range c.x.Disks[disk].Pages {
		blocks += int64(p.Blocks)
	}
	return c.x.Disks[disk].Size, blocks
}

// EachBlock calls use for each block of a disk that is not all zeros, in order, after checking its hash.
// content has BlockSize bytes, and is valid only during the call.
func (c *Content) EachBlock(ctx context.Context, disk int, use func(i int64, content []byte) error) error {
	d := c.x.Disks[disk]
	packed, content := make([]byte, 2*BlockSize), make([]byte, 0, BlockSize)
	for _, p := range d.Pages {
		raw, err := io.ReadAll(c.openObject(p.Object))
		if err != nil {
			return err
		}
		entries, err := c.r.series.openPage(raw, p, d.Size)
		if err != nil {
			return err
		}
		for _, e := range entries {
			i := p.Number*pageBlocks + int64(e.block)
			if _, err := c.openObject(e.bundle).ReadAt(packed[:e.length], int64(e.offset)); errors.Is(err, io.EOF) {
				return damaged("block %d is outside %s/%s", i, dataFolder, e.bundle)
			} else if err != nil {
				return err
			}
			content, err = c.r.zstd.DecodeAll(packed[:e.length], content[:0])
			if err != nil || len(content) != BlockSize || sha256.Sum256(content) != e.sum {
				return damaged("block %d in %s/%s does not match its hash", i, dataFolder, e.bundle)
			}
			if err := errors.Join(ctx.Err(), use(i, content)); err != nil {
				return err
			}
		}
	}
	return nil
}
