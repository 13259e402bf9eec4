package squashfs

import (
	"archive/tar"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
	"time"

	"github.com/klauspost/compress/zstd"
)

// XattrPrefix starts the PAX records that hold extended attributes.
const XattrPrefix = "SCHILY.xattr."

const (
	magic         = 0x73717368
	zstdID        = 6
	metadataBlock = 8192
	noXattrs      = 0xffffffff
	maxPath       = 4096

	// Limits for an image from a stranger.
	maxEntries      = 4 << 20
	maxCachedBlocks = 4096    // 32 MiB
	maxXattrBytes   = 1 << 20 // of one entry
)

var errDamaged = errors.New("the file is damaged")

type superblock struct {
	Magic, Inodes, Time, BlockSize, Fragments             uint32
	Compressor, BlockLog, Flags, IDs, Major, Minor        uint16
	Root, Size, IDTable, XattrTable, InodeTable, DirTable uint64
}

// List visits the entries of an image from Write, each folder before its content. Hard links appear
// as files, and only folders have extended attributes. unsquashfs is no substitute: its listing
// omits attributes, and so does not show which folders are opaque.
func List(image string, visit func(*tar.Header) error) error {
	return Walk(image, func(f *File) error {
		if f.Name == "" {
			return nil
		}
		if f.Typeflag != tar.TypeDir {
			f.Size, f.PAXRecords = 0, nil
		}
		return visit(f.Header)
	})
}

// Walk is like List, but it begins with the root, whose name is "", and gives the size, attributes
// and content of files. If visit returns fs.SkipDir, Walk skips the content of that entry. The image
// may be hostile.
func Walk(image string, visit func(*File) error) error {
	f, err := os.Open(image)
	if err != nil {
		return err
	}
	defer f.Close()
	r := reader{file: f, blocks: map[uint64]block{}, folders: map[uint64]bool{}}
	if err := binary.Read(f, binary.LittleEndian, &r.super); err != nil || r.super.Magic != magic || r.super.Compressor != zstdID {
		return fmt.Errorf("list %s: not a squashfs with zstd compression", image)
	}
	if r.decoder, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(8<<20)); err != nil {
		return err
	}
	defer r.decoder.Close()
	r.walkInode("", r.super.Root, visit)
	if r.err != nil {
		return fmt.Errorf("list %s: %w", image, r.err)
	}
	return nil
}

// reader reads the tables of an image. After its first error, all reads return zeros.
type reader struct {
	file    io.ReaderAt
	super   superblock
	decoder *zstd.Decoder
	blocks  map[uint64]block // by position in the file
	folders map[uint64]bool  // visited, by reference
	entries int              // visited
	err     error
}

type block struct {
	data []byte
	next uint64
}

func (r *reader) checkIntact(ok bool) bool {
	if !ok && r.err == nil {
		r.err = errDamaged
	}
	return r.err == nil
}

func (r *reader) readRaw(at, n uint64) []byte {
	data := make([]byte, n)
	if r.err == nil {
		_, r.err = r.file.ReadAt(data, int64(at))
	}
	return data
}

func (r *reader) readBlock(at uint64) block {
	const uncompressed = 1 << 15
	b, known := r.blocks[at]
	if !known {
		head := uint64(binary.LittleEndian.Uint16(r.readRaw(at, 2)))
		size := head &^ uncompressed
		b = block{r.readRaw(at+2, size), at + 2 + size}
		if r.err == nil && head&uncompressed == 0 {
			b.data, r.err = r.decoder.DecodeAll(b.data, nil)
		}
		r.checkIntact(len(b.data) > 0 && len(b.data) <= metadataBlock)
		if len(r.blocks) == maxCachedBlocks {
			clear(r.blocks)
		}
		r.blocks[at] = b
	}
	return b
}

// cursor is a position in a sequence of metadata blocks.
type cursor struct {
	*reader
	block, offset uint64
}

// seekRef follows a reference: the position of a block in a table, and 16 bits of offset.
func (r *reader) seekRef(table, ref uint64) *cursor { return &cursor{r, table + ref>>16, ref & 0xffff} }

// seekIndexed finds a byte of a table whose blocks are listed at index.
func (r *reader) seekIndexed(index, offset uint64) *cursor {
	return &cursor{r, binary.LittleEndian.Uint64(r.readRaw(index+offset/metadataBlock*8, 8)), offset % metadataBlock}
}

func (c *cursor) readBytes(n uint64) (data []byte) {
	for c.checkIntact(n <= 1<<16) && n > 0 {
		b := c.readBlock(c.block)
		size := uint64(len(b.data))
		if c.offset >= size {
			c.block, c.offset = b.next, c.offset-size
			continue
		}
		part := min(n, size-c.offset)
		data = append(data, b.data[c.offset:c.offset+part]...)
		c.offset, n = c.offset+part, n-part
	}
	return data
}

// readFields reads numbers of the given widths in bytes.
func (c *cursor) readFields(widths ...uint64) (fields [8]uint64) {
	for i, width := range widths {
		for j, b := range c.readBytes(width) {
			fields[i] |= uint64(b) << (8 * j)
		}
	}
	return fields
}

func (r *reader) readID(index uint64) int {
	return int(r.seekIndexed(r.super.IDTable, index*4).readFields(4)[0])
}

// Inode types 1 to 7; the next seven are their extended forms. A socket appears as a pipe.
var tarTypes = [7]byte{tar.TypeDir, tar.TypeReg, tar.TypeSymlink, tar.TypeBlock, tar.TypeChar, tar.TypeFifo, tar.TypeFifo}

// readInode returns an entry and, for a folder, the reference and the size of its listing.
func (r *reader) readInode(name string, ref uint64) (e *File, listing, size uint64) {
	c := r.seekRef(r.super.InodeTable, ref)
	f := c.readFields(2, 2, 2, 2, 4, 4) // type, mode, user, group, time, number
	if !r.checkIntact(f[0] >= 1 && f[0] <= 14 && len(name) <= maxPath) {
		return nil, 0, 0
	}
	h := &tar.Header{
		Name: name, Typeflag: tarTypes[(f[0]-1)%7], Mode: int64(f[1] & 0o7777), Uid: r.readID(f[2]), Gid: r.readID(f[3]), ModTime: time.Unix(int64(f[4]), 0),
	}
	e = &File{Header: h, Inode: ref}
	extended, xattrs := f[0] > 7, uint64(noXattrs)
	switch {
	case h.Typeflag == tar.TypeDir && extended:
		f = c.readFields(4, 4, 4, 4, 2, 2, 4) // links, size, block, parent, indexes, offset, attributes
		listing, size, xattrs = f[2]<<16|f[5], f[1], f[6]
	case h.Typeflag == tar.TypeDir:
		f = c.readFields(4, 4, 2, 2) // block, links, size, offset
		listing, size = f[0]<<16|f[3], f[2]
	case h.Typeflag == tar.TypeReg && extended:
		f = c.readFields(8, 8, 8, 4, 4, 4, 4) // start, size, holes, links, fragment, offset, attributes
		e.blocks, e.start, h.Size, e.fragment, xattrs = c, f[0], int64(f[1]), f[4] != noFragment, f[6]
	case h.Typeflag == tar.TypeReg:
		f = c.readFields(4, 4, 4, 4) // start, fragment, offset, size
		e.blocks, e.start, h.Size, e.fragment = c, f[0], int64(f[3]), f[1] != noFragment
	case h.Typeflag == tar.TypeSymlink:
		h.Linkname = string(c.readBytes(c.readFields(4, 4)[1])) // links, length
	case h.Typeflag == tar.TypeFifo:
		c.readFields(4) // links
	default:
		device := int64(c.readFields(4, 4)[1]) // links, device
		h.Devmajor, h.Devminor = device>>8&0xfff, device&0xff|device>>12&0xfff00
	}
	if extended && h.Typeflag != tar.TypeDir && h.Typeflag != tar.TypeReg {
		xattrs = c.readFields(4)[0]
	}
	h.PAXRecords = r.readXattrs(xattrs)
	r.checkIntact(h.Size >= 0)
	return e, listing, size
}

func (r *reader) walkInode(name string, ref uint64, visit func(*File) error) {
	e, listing, size := r.readInode(name, ref)
	if r.entries++; r.entries > maxEntries && r.err == nil {
		r.err = fmt.Errorf("more than %d entries", maxEntries)
	}
	if r.err != nil {
		return
	}
	if e.Typeflag == tar.TypeDir {
		r.checkIntact(!r.folders[ref]) // or a few folders could contain each other countless times
		r.folders[ref] = true
	}
	if r.err == nil {
		err := visit(e)
		if errors.Is(err, fs.SkipDir) {
			return
		}
		r.err = cmp.Or(err, r.err)
	}
	c, last := r.seekRef(r.super.DirTable, listing), ""
	for read := uint64(3); read < size && r.err == nil; read += 12 { // the size counts "." and ".."
		group := c.readFields(4, 4, 4) // entries - 1, block of their inodes, number
		for i := uint64(0); i <= group[0] && r.err == nil; i++ {
			f := c.readFields(2, 2, 2, 2) // offset, number, type, length - 1
			child := string(c.readBytes(f[3] + 1))
			read += 8 + f[3] + 1
			// The kernel relies on the order, so in any other listing it would find other files.
			r.checkIntact(child > last && child != "." && child != ".." && !strings.ContainsAny(child, "/\x00"))
			last = child
			r.walkInode(path.Join(name, child), group[1]<<16|f[0], visit)
		}
	}
}

func (r *reader) readXattrs(index uint64) map[string]string {
	const storedElsewhere = 0x100
	if index == noXattrs {
		return nil
	}
	namespaces := []string{"user.", "trusted.", "security."}
	table := binary.LittleEndian.Uint64(r.readRaw(r.super.XattrTable, 8))
	set := r.seekIndexed(r.super.XattrTable+16, index*16).readFields(8, 4) // reference, count
	c, records := r.seekRef(table, set[0]), map[string]string{}
	total := 0
	for range set[1] {
		f := c.readFields(2, 2) // type, length
		if !r.checkIntact(int(f[0]&0xff) < len(namespaces)) {
			break
		}
		key, value := XattrPrefix+namespaces[f[0]&0xff]+string(c.readBytes(f[1])), c
		if f[0]&storedElsewhere != 0 {
			value = r.seekRef(table, c.readFields(4, 8)[1])
		}
		records[key] = string(value.readBytes(value.readFields(4)[0]))
		total += len(key) + len(records[key])
		r.checkIntact(total <= maxXattrBytes)
	}
	return records
}
