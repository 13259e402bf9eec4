package sleep

import (
	"crypto/cipher"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/crypto/chacha20poly1305"
	"golang.org/x/sys/unix"
)

// Image is a guest's memory in a file without a name. Its key exists only in this process.
type Image struct {
	File  *os.File // from CreateFile; closing it frees the space
	Bytes int64
	key   cipher.AEAD
}

// chunkSize is the unit of encryption. Each chunk's nonce is its offset, and Image.Bytes tells the end. The library age would
// allocate every chunk, which slows a wake.
const chunkSize = 64 << 10

func nonceAt(offset int64) []byte {
	nonce := make([]byte, chacha20poly1305.NonceSize)
	binary.BigEndian.PutUint64(nonce, uint64(offset))
	return nonce
}

// CreateFile makes the file for an Image of at most so many bytes. It leaves a tenth of the free space to the disks.
func CreateFile(dir string, bytes uint64) (*os.File, error) {
	var space unix.Statfs_t
	if err := unix.Statfs(dir, &space); err != nil {
		return nil, err
	}
	if spare := space.Bavail * uint64(space.Bsize) / 10 * 9; spare < bytes {
		return nil, fmt.Errorf("its memory has %d MiB, and the disk of its node has %d MiB to spare", bytes>>20, spare>>20)
	}
	f, err := os.CreateTemp(dir, ".memory")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// SendMemory fills the image. Call it once.
func (i *Image) SendMemory(memory io.Reader) (err error) {
	key := make([]byte, chacha20poly1305.KeySize)
	rand.Read(key) // never fails
	if i.key, err = chacha20poly1305.New(key); err != nil {
		return err
	}
	for buf := make([]byte, chunkSize, chunkSize+i.key.Overhead()); ; {
		n, err := io.ReadFull(memory, buf)
		if err != nil && err != io.EOF && err != io.ErrUnexpectedEOF {
			return err
		}
		_, err = i.File.Write(i.key.Seal(buf[:0], nonceAt(i.Bytes), buf[:n], nil))
		i.Bytes += int64(n)
		if err != nil || n < chunkSize {
			return err
		}
	}
}

// ReceiveMemory writes only bytes that SendMemory has read, and fails unless it has written them all.
func (i *Image) ReceiveMemory(to io.Writer) error {
	buf := make([]byte, chunkSize+i.key.Overhead())
	for offset := int64(0); offset < i.Bytes; offset += chunkSize {
		chunk := buf[:int(min(i.Bytes-offset, chunkSize))+i.key.Overhead()]
		_, err := i.File.ReadAt(chunk, offset/chunkSize*int64(len(buf)))
		if err == nil {
			chunk, err = i.key.Open(chunk[:0], nonceAt(offset), chunk, nil)
		}
		if err != nil {
			return fmt.Errorf("read the saved memory at byte %d: %w", offset, err)
		}
		if _, err := to.Write(chunk); err != nil {
			return err
		}
	}
	return nil
}
