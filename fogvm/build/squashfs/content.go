package squashfs

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
)

// File is an entry of an image. It is valid only while Walk visits it.
type File struct {
	*tar.Header
	// Inode is the same for all hard links to a file.
	Inode uint64

	blocks *cursor // at the sizes of a regular file's blocks
	start  uint64  // of its first block in the image
	// fragment is set if the end of the file shares a block with others. Write makes no such files.
	fragment bool
}

const (
	noFragment   = 0xffffffff
	maxDataBlock = 1 << 20
)

// WriteTo writes the content of a regular file: Size bytes, unless it fails. A small image can
// declare a huge file, so the caller must check Size.
func (f *File) WriteTo(w io.Writer) (written int64, err error) {
	const uncompressed = 1 << 24
	if f.blocks == nil || f.fragment {
		return 0, errors.New("not a regular file, or stored in a way that Formation does not write")
	}
	c, at := *f.blocks, f.start
	c.checkIntact(c.super.BlockSize >= 4096 && c.super.BlockSize <= maxDataBlock)
	for written < f.Size && c.err == nil {
		want, head := min(f.Size-written, int64(c.super.BlockSize)), c.readFields(4)[0]
		size := head &^ uncompressed
		if !c.checkIntact(size <= maxDataBlock) {
			break
		}
		data := c.readRaw(at, size)
		switch at += size; {
		case size == 0: // a hole
			data = make([]byte, want)
		case head&uncompressed == 0 && c.err == nil:
			data, c.err = c.decoder.DecodeAll(data, nil)
		}
		if !c.checkIntact(int64(len(data)) == want) {
			break
		}
		n, err := w.Write(data)
		written += int64(n)
		if err != nil {
			return written, err
		}
	}
	return written, c.err
}

// Extract unpacks an image that has no devices into an empty folder.
func Extract(ctx context.Context, image, dir string) error {
	out, err := exec.CommandContext(ctx, "unsquashfs", "-force", "-no-xattrs", "-no-progress", "-quiet", "-dest", dir, image).CombinedOutput()
	if err != nil {
		return fmt.Errorf("unsquashfs: %w: %s", err, bytes.TrimSpace(out))
	}
	return nil
}
