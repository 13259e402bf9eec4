package series

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// partialLifetime is how long the objects of an interrupted download wait for the next one.
const partialLifetime = 3 * 24 * time.Hour

// ResumeIn makes Download collect the objects in a folder, still encrypted, until all have arrived. So a download that
// was interrupted continues, even in another process. It no longer shows that the place has every object.
func (r *Reader) ResumeIn(dir string) error {
	r.partial = dir
	files, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, f := range files {
		if info, statErr := f.Info(); statErr == nil && time.Since(info.ModTime()) > partialLifetime { // another process may have taken it
			err = errors.Join(err, removeFile(filepath.Join(dir, f.Name())))
		}
	}
	return err
}

func (r *Reader) partialFile(o object) string {
	return filepath.Join(r.partial, hex.EncodeToString(o.Sum[:]))
}

// collect puts an object into the folder of ResumeIn, unless it is there.
func (r *Reader) collect(ctx context.Context, name string, o object) error {
	if info, err := os.Stat(r.partialFile(o)); err == nil && info.Size() == o.Size {
		return nil
	}
	data, err := r.series.getObject(ctx, name, o)
	if err != nil {
		return err
	}
	return keepError(replaceFile(r.partialFile(o), data))
}

// take removes an object from the folder of ResumeIn. It asks the place if the file is missing or damaged.
func (r *Reader) take(ctx context.Context, name string, o object) ([]byte, error) {
	if r.partial != "" {
		data, readErr := os.ReadFile(r.partialFile(o))
		if err := removeFile(r.partialFile(o)); err != nil || readErr == nil && sha256.Sum256(data) == o.Sum {
			return data, err
		}
	}
	return r.series.getObject(ctx, name, o)
}
