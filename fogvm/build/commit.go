package build

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/fogvm/confidential/verity"
	"github.com/formthefog/formation/store/rootnode"
)

// Commit creates a pack from a parent pack and the changes of a VM that runs it. changes is a tar
// stream of the VM's overlay, including whiteouts and opaque marks. It needs no sandbox.
func Commit(ctx context.Context, o CommitOptions, changes io.Reader) (_ cid.Cid, files ChangedFiles, err error) {
	f, err := CreateScratch(o.CacheDir)
	if err != nil {
		return cid.Undef, files, err
	}
	defer func() { err = errors.Join(err, f.Close(), os.RemoveAll(f.Name())) }() // AddImage may have moved it
	image, root, sum := f.Name(), o.Root, sha256.New()
	o.Changes.cacheDir = o.CacheDir
	err = o.Squash.Write(ctx, f, time.Now().Unix(), func(w io.Writer) (err error) {
		if files, err = o.Changes.writeLayerTar(io.MultiWriter(sum, w), changes); err != nil {
			return err
		}
		changed := false
		if o.Finish != nil {
			changed, err = o.Finish(&root.Run)
		}
		if err == nil && files.Files+files.Deleted == 0 && !changed {
			return ErrNoChanges
		}
		return err
	})
	if errors.Is(err, squashfs.ErrNoTool) {
		err = fmt.Errorf("%w: %w", ErrUnsupported, err)
	}
	if err != nil {
		return cid.Undef, files, err
	}
	var verityRoot []byte
	if root.Run.Confidential != "" {
		if verityRoot, err = verity.Root(image); err != nil {
			return cid.Undef, files, err
		}
	}
	e, err := o.Store.AddImage(ctx, image, "layer", "squashfs")
	if err != nil {
		return cid.Undef, files, fmt.Errorf("store the layer: %w", err)
	}
	e.Files, e.Verity = sum.Sum(nil), verityRoot
	root.Layers = append([]rootnode.Entry{e}, o.Root.Layers...)
	root.Parent, root.Message, root.Source = &o.Parent, o.Message, nil
	id, err := o.Store.PutPack(ctx, root, o.Key)
	if err != nil {
		return cid.Undef, files, fmt.Errorf("write the pack: %w", err)
	}
	return id, files, nil
}

// CreateScratch creates a file below a cache folder. The caller removes it. It also removes the files that
// killed processes have left there for a day.
func CreateScratch(cacheDir string) (*os.File, error) {
	dir := filepath.Join(cacheDir, "scratch")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	left, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, e := range left {
		if info, err := e.Info(); err == nil && time.Since(info.ModTime()) > 24*time.Hour {
			_ = os.Remove(filepath.Join(dir, e.Name())) // another process may have been faster
		}
	}
	return os.CreateTemp(dir, "")
}
