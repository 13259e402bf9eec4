package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/ipfs/go-cid"
	"github.com/ipld/go-car/v2"
)

// exampleFolder is the README's example, relative to the repository's root.
const exampleFolder = "docs/examples/hello-server"

// copyExample returns a copy of the example without a lock, so that a build neither writes to the
// checkout nor asks for versions that Debian has dropped.
func copyExample(e *env) (string, error) {
	dir, err := os.MkdirTemp(e.Dir, "hello-server")
	if err == nil {
		err = os.CopyFS(dir, os.DirFS(exampleFolder))
	}
	if err != nil {
		return "", err
	}
	return dir, os.RemoveAll(filepath.Join(dir, "Formfile.lock"))
}

// measureEdit builds the example before and after a one-line change to hello.py. It counts the
// layer bytes that a node with the first pack must fetch for the second.
func measureEdit(ctx context.Context, e *env) (map[string]float64, error) {
	o, err := newOwner(ctx, e, nil)
	if err != nil {
		return nil, err
	}
	source, err := copyExample(e)
	if err != nil {
		return nil, err
	}
	var packs [2]map[cid.Cid]int
	for i := range packs {
		if i == 1 {
			if err := editLine(filepath.Join(source, "hello.py")); err != nil {
				return nil, err
			}
		}
		id, err := o.lastLine(ctx, "pack", "build", source)
		if err != nil {
			return nil, err
		}
		file := filepath.Join(e.Dir, fmt.Sprintf("%d.car", i))
		if _, err := o.runForm(ctx, "pack", "export", "--no-base", "-o", file, id); err != nil {
			return nil, err
		}
		if packs[i], err = readLeafSizes(file); err != nil {
			return nil, err
		}
	}
	var all, moved int
	for c, size := range packs[1] {
		all += size
		if _, had := packs[0][c]; !had {
			moved += size
		}
	}
	if all == 0 || moved == 0 {
		return nil, fmt.Errorf("the edit moved %d of %d bytes: it cannot have worked", moved, all)
	}
	e.logf("one line changed: %d of %d bytes move", moved, all)
	return map[string]float64{"edit-moves": 100 * float64(moved) / float64(all)}, nil
}

func editLine(file string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	edited := bytes.Replace(text, []byte("hello from"), []byte("greetings from"), 1)
	if bytes.Equal(text, edited) {
		return fmt.Errorf("%s has no line to change", file)
	}
	return os.WriteFile(file, edited, 0o644)
}

// readLeafSizes returns the sizes of a CAR's raw blocks, which are the chunks of its images.
func readLeafSizes(file string) (map[cid.Cid]int, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	blocks, err := car.NewBlockReader(f)
	if err != nil {
		return nil, err
	}
	found := map[cid.Cid]int{}
	for {
		b, err := blocks.Next()
		if errors.Is(err, io.EOF) {
			return found, nil
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		if b.Cid().Type() == cid.Raw {
			found[b.Cid()] = len(b.RawData())
		}
	}
}
