package image

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"strings"
	"sync"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// keptFor is how long the layers of a failed pull wait for the next attempt.
const keptFor = 7 * 24 * time.Hour

// keptLayers carries verified downloads from a failed pull to the next one. Until the pull fails,
// the copies have no names, so a killed process leaves nothing behind.
type keptLayers struct {
	*Importer
	paths []string // where all layers of the image would be kept

	mu       sync.Mutex
	spools   []*spool
	complete map[string]*spool // by path
}

// keepLayers makes the layers use the kept downloads. The caller must call finish.
func (im *Importer) keepLayers(layers []sourceLayer) *keptLayers {
	k := &keptLayers{Importer: im, complete: map[string]*spool{}}
	for i, l := range layers {
		path := im.cachePath("blob " + l.blob.Digest.String())
		k.paths = append(k.paths, path)
		layers[i].open = func(ctx context.Context) (io.ReadCloser, error) {
			if f := openIntact(ctx, path, l.blob); f != nil {
				return f, nil
			}
			return k.startCopy(ctx, path, l)
		}
	}
	return k
}

// openIntact returns nil if the file is missing or damaged.
func openIntact(ctx context.Context, path string, d v1.Descriptor) *os.File {
	f, err := os.Open(path)
	if err != nil {
		return nil
	}
	if verifyContent(ctx, io.NewSectionReader(f, 0, d.Size+1), d) != nil {
		f.Close()
		return nil
	}
	return f
}

func (k *keptLayers) startCopy(ctx context.Context, path string, l sourceLayer) (io.ReadCloser, error) {
	s, err := k.newSpool()
	if err != nil {
		return nil, err
	}
	k.mu.Lock()
	k.spools = append(k.spools, s)
	k.mu.Unlock()
	r, err := l.open(ctx)
	if err != nil {
		return nil, err
	}
	return &copyingReader{r, s, func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		k.complete[path] = s
	}}, nil
}

// copyingReader calls complete at the end of a verified stream.
type copyingReader struct {
	io.ReadCloser
	to       io.Writer
	complete func()
}

func (c *copyingReader) Read(p []byte) (int, error) {
	n, err := c.ReadCloser.Read(p)
	if _, err := c.to.Write(p[:n]); err != nil {
		return n, err
	}
	if err == io.EOF {
		c.complete()
	}
	return n, err
}

// finish keeps the complete downloads if another attempt could use them, and else removes the kept
// ones. result is the error of the import.
func (k *keptLayers) finish(result error) (err error) {
	defer func() {
		for _, s := range k.spools {
			s.Close()
		}
	}()
	if errors.Is(result, ErrUnreachable) || errors.Is(result, ErrDenied) || errors.Is(result, context.Canceled) || errors.Is(result, context.DeadlineExceeded) {
		for path, s := range k.complete {
			temp, err := k.moveToFile(s)
			if err != nil {
				return err
			}
			if err := os.Rename(temp, path); err != nil {
				return errors.Join(err, os.Remove(temp))
			}
		}
	} else if result == nil || errors.Is(result, ErrInvalid) {
		for _, path := range k.paths {
			err = errors.Join(err, ignoreMissing(os.Remove(path)))
		}
	}
	return err
}

func isKeptLayer(info fs.FileInfo) bool {
	return cacheFile.MatchString(info.Name()) && strings.HasPrefix(info.Name(), "blob")
}
