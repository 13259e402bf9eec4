package build

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/internal/verity"
	"github.com/formthefog/formation/store"
)

// Commit creates a pack from a parent pack and the changes of a VM that runs it. changes is a tar
// stream of the VM's overlay, including whiteouts and opaque marks.
func Commit(ctx context.Context, o CommitOptions, changes io.Reader) (_ cid.Cid, files ChangedFiles, err error) {
	spawn, err := newSpawner()
	if err != nil {
		return cid.Undef, files, err
	}
	w, err := openWorkspace(ctx, o.CacheDir, spawn)
	if err != nil {
		return cid.Undef, files, err
	}
	defer closeWith(w.close, &err)
	dir, err := w.stepDir()
	if err != nil {
		return cid.Undef, files, err
	}
	r, to, err := os.Pipe()
	if err != nil {
		return cid.Undef, files, err
	}
	type copied struct {
		files ChangedFiles
		err   error
	}
	done := make(chan copied, 1)
	go func() {
		files, err := o.Changes.writeLayerTar(to, changes)
		done <- copied{files, errors.Join(err, to.Close())}
	}()
	image := filepath.Join(dir, "layer.squashfs")
	rep, err := spawn.runHelper(ctx, helperCall{stdin: r, req: request{Mode: modeSquash, Pack: &packRequest{Image: image, Latest: time.Now().Unix()}}})
	r.Close() // unblock the copy if the helper has failed
	c := <-done
	if errors.Is(c.err, ErrPrivateTooLarge) {
		return cid.Undef, files, c.err // the helper has failed only because its input ended
	}
	if files = c.files; errors.Join(c.err, err) != nil {
		return cid.Undef, files, errors.Join(c.err, err)
	}
	root, changed := o.Root, false
	if o.Finish != nil {
		if changed, err = o.Finish(&root.Run); err != nil {
			return cid.Undef, files, err
		}
	}
	if files.Files+files.Deleted == 0 && !changed {
		return cid.Undef, files, ErrNoChanges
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
	if e.Files, err = hex.DecodeString(rep.Digest); err != nil {
		return cid.Undef, files, fmt.Errorf("digest of the layer: %w", err)
	}
	e.Verity = verityRoot
	root.Layers = append([]store.Entry{e}, o.Root.Layers...)
	root.Parent, root.Message, root.Source = &o.Parent, o.Message, nil
	id, err := o.Store.PutPack(ctx, root, o.Key)
	if err != nil {
		return cid.Undef, files, fmt.Errorf("write the pack: %w", err)
	}
	return id, files, nil
}
