package nodebuild

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"io"
	"os"
)

var errMismatch = errors.New("its content does not match its SHA-256")

// receiveBlob writes the frames that next returns to w, and fails unless they are b.
func receiveBlob(w io.Writer, b blob, next func() (kind byte, payload []byte, err error)) error {
	sum := sha256.New()
	for left := b.Size; ; {
		kind, data, err := next()
		switch left -= int64(len(data)); {
		case err != nil:
			return err
		case kind != frameData:
			return errProtocol
		case left < 0, len(data) == 0 && (left > 0 || !bytes.Equal(sum.Sum(nil), b.SHA256)):
			return errMismatch
		case len(data) == 0:
			return nil
		}
		if _, err := io.MultiWriter(w, sum).Write(data); err != nil {
			return err
		}
	}
}

// copyBlob copies the first b.Size bytes of a file or device to w, and fails unless they are b.
func copyBlob(w io.Writer, b blob, name string) error {
	got, err := hashFile(w, name, b.Size)
	if err == nil && !bytes.Equal(got.SHA256, b.SHA256) {
		return errMismatch
	}
	return err
}

// hashFile copies at most limit bytes of a file to w, and returns what they were.
func hashFile(w io.Writer, name string, limit int64) (blob, error) {
	f, err := os.Open(name)
	if err != nil {
		return blob{}, err
	}
	defer f.Close()
	sum := sha256.New()
	size, err := io.Copy(io.MultiWriter(w, sum), io.LimitReader(f, limit))
	return blob{sum.Sum(nil), size}, err
}
