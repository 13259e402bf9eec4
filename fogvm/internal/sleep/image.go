package sleep

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"

	"filippo.io/age"
	"golang.org/x/sys/unix"
)

// Image is a guest's memory in a file without a name. Its key exists only in this process.
type Image struct {
	File  *os.File // from CreateFile; closing it frees the space
	Bytes int64
	key   *age.X25519Identity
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
	if i.key, err = age.GenerateX25519Identity(); err != nil {
		return err
	}
	w, err := age.Encrypt(i.File, i.key.Recipient())
	if err != nil {
		return err
	}
	i.Bytes, err = io.Copy(w, memory)
	return errors.Join(err, w.Close())
}

// ReceiveMemory writes only bytes that SendMemory has read, and fails unless it has written them all.
func (i *Image) ReceiveMemory(to io.Writer) error {
	r, err := age.Decrypt(io.NewSectionReader(i.File, 0, math.MaxInt64), i.key)
	if err == nil {
		_, err = io.Copy(to, r)
	}
	return err
}
