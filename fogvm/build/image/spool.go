package image

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"os"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
)

const bufferSize = 256 << 10

// spool is an unnamed temporary file, so that even a killed process leaves nothing behind.
type spool struct {
	*os.File
	size int64
}

func (im *Importer) newSpool() (*spool, error) {
	f, err := im.createTemp()
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &spool{File: f}, nil
}

// writeSparse writes the spool's content. Long runs of zeros become holes and use no disk space.
func (s *spool) writeSparse(ctx context.Context, write func(io.Writer) error) error {
	w := bufio.NewWriterSize(writerFunc(func(p []byte) (n int, err error) {
		if n = len(p); bytes.Count(p, []byte{0}) != n {
			n, err = s.WriteAt(p, s.size)
		}
		s.size += int64(n)
		return n, cmp.Or(err, ctx.Err())
	}), bufferSize)
	if err := write(w); err != nil {
		return err
	}
	return errors.Join(w.Flush(), s.Truncate(s.size))
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

type contextReader struct {
	ctx context.Context
	io.Reader
}

func (r contextReader) Read(p []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.Reader.Read(p)
}

// decompressStream detects the format from the first bytes, as media types are often wrong.
func decompressStream(r io.Reader) (io.ReadCloser, error) {
	buffered := bufio.NewReaderSize(r, bufferSize)
	head, err := buffered.Peek(6)
	switch {
	case err != nil && err != io.EOF:
		return nil, err
	case bytes.HasPrefix(head, []byte("\x1f\x8b")):
		unpacked, err := gzip.NewReader(buffered)
		if err != nil {
			return nil, err
		}
		return unpacked, nil
	case bytes.HasPrefix(head, []byte("\x28\xb5\x2f\xfd")), isSkippableZstdFrame(head):
		unpacked, err := zstd.NewReader(buffered, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(128<<20))
		if err != nil {
			return nil, err
		}
		return unpacked.IOReadCloser(), nil
	case string(head) == "\xfd7zXZ\x00", bytes.HasPrefix(head, []byte("BZh")) && bytes.HasSuffix(head, []byte("1A")):
		return nil, invalidf("it is compressed with xz or bzip2; decompress it first, or use gzip or zstd")
	}
	return io.NopCloser(buffered), nil
}

func isSkippableZstdFrame(head []byte) bool {
	return len(head) > 3 && head[0]>>4 == 5 && string(head[1:4]) == "\x2a\x4d\x18"
}
