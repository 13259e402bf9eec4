package image

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/rootnode"
)

const parallelDownloads = 3

// sourceLayer is an unconverted layer in a registry or a file.
type sourceLayer struct {
	diffID string        // the claimed digest of the uncompressed layer
	size   int64         // as stored
	blob   v1.Descriptor // zero in a file of docker save
	open   func(context.Context) (io.ReadCloser, error)
}

// conversion is one import of an image's layers.
type conversion struct {
	*Importer
	budget  *budget
	inputs  map[string]*layerInput // by diff ID
	outputs []*layerOutput         // lowest first

	progress    sync.Mutex
	done, total int64
}

// layerInput is a source layer that is read at most once.
type layerInput struct {
	sourceLayer
	cached []entry // nil if the cache does not list the layer

	once    sync.Once
	entries []entry
	content *spool
	err     error
}

type layerOutput struct {
	key    string
	source string // diff ID of its topmost source layer
	entry  rootnode.Entry
	image  *spool // nil if the store has the layer
}

// importLayers converts layers, given lowest first, and returns them topmost first.
func (im *Importer) importLayers(ctx context.Context, layers []sourceLayer) ([]rootnode.Entry, error) {
	diffIDs := lists.Map(layers, func(l sourceLayer) string { return l.diffID })
	key := "stack " + strings.Join(diffIDs, " ")
	if stack, ok := im.loadRecord(key); ok {
		return stack.Layers, nil
	}
	if _, err := im.removeCacheFiles(isAbandoned); err != nil {
		return nil, err
	}
	c := &conversion{Importer: im, budget: im.limits.newBudget(), inputs: map[string]*layerInput{}}
	defer c.closeSpools()
	stop := c.startDownloads(ctx, layers)
	err := c.convertLayers(ctx, layers)
	stop()
	if err != nil {
		return nil, err
	}
	// The image is valid. Ignore cancellation from here on, or half of it would stay in the store.
	stack, err := c.commitLayers(context.WithoutCancel(ctx))
	if err != nil {
		return nil, err
	}
	return stack, im.writeCache(key, cacheRecord{Layers: stack, Sources: diffIDs})
}

// startDownloads reads the unknown layers ahead of their conversion.
func (c *conversion) startDownloads(ctx context.Context, layers []sourceLayer) (stop func()) {
	queue := make(chan *layerInput, len(layers))
	for _, l := range layers {
		if c.inputs[l.diffID] != nil {
			continue
		}
		in := &layerInput{sourceLayer: l}
		c.inputs[l.diffID] = in
		var listing []entry
		if c.readCache("listing "+l.diffID, &listing) {
			in.cached = append([]entry{}, listing...)
		} else {
			c.total += l.size
			queue <- in
		}
	}
	close(queue)
	ctx, cancel := context.WithCancel(ctx)
	var workers sync.WaitGroup
	for range parallelDownloads {
		workers.Go(func() {
			for in := range queue {
				if c.fetchInput(ctx, in) != nil {
					return // convertLayers gets the same error
				}
			}
		})
	}
	return func() { cancel(); workers.Wait() }
}

func (c *conversion) reportProgress(done, total int64) {
	c.progress.Lock()
	defer c.progress.Unlock()
	c.done, c.total = c.done+done, c.total+total
	if c.Progress != nil {
		c.Progress(c.done, c.total)
	}
}

func (c *conversion) fetchInput(ctx context.Context, in *layerInput) error {
	in.once.Do(func() {
		if in.cached != nil {
			c.reportProgress(0, in.size)
		}
		in.err = wrapReadError("the layer", c.readInput(ctx, in))
	})
	return in.err
}

func (c *conversion) readInput(ctx context.Context, in *layerInput) (err error) {
	if in.content, err = c.newSpool(); err != nil {
		return err
	}
	blob, err := in.open(ctx)
	if err != nil {
		return err
	}
	defer blob.Close()
	raw, err := decompressStream(io.TeeReader(contextReader{ctx, blob}, writerFunc(func(p []byte) (int, error) {
		c.reportProgress(int64(len(p)), 0)
		return len(p), nil
	})))
	if err != nil {
		return err
	}
	defer raw.Close()
	sum := sha256.New()
	err = in.content.writeSparse(ctx, func(w io.Writer) (err error) {
		in.entries, err = readLayer(io.TeeReader(contextReader{ctx, raw}, sum), w, c.budget)
		return err
	})
	if got := fmt.Sprintf("sha256:%x", sum.Sum(nil)); err == nil && got != in.diffID {
		return invalidf("the layer's content has the digest %s, but the configuration lists the diff ID %s", got, in.diffID)
	}
	return err
}

func (c *conversion) convertLayers(ctx context.Context, layers []sourceLayer) error {
	t := newTree(c.limits.newBudget())
	for i, l := range layers {
		err := c.applyInput(ctx, t, c.inputs[l.diffID])
		if err == nil && (len(c.outputs) < MaxLayers-1 || i == len(layers)-1) {
			err = c.convertDiff(ctx, l.diffID, t.takeDiff(), t.budget)
		}
		if err != nil {
			return fmt.Errorf("layer %d of %d: %w", i+1, len(layers), err)
		}
	}
	return ctx.Err()
}

func (c *conversion) applyInput(ctx context.Context, t *tree, in *layerInput) error {
	entries := in.cached
	if entries == nil {
		if err := c.fetchInput(ctx, in); err != nil {
			return err
		}
		entries = in.entries
	}
	for i := range entries {
		entries[i].diffID = in.diffID
	}
	return t.applyLayer(ctx, entries)
}

func (c *conversion) convertDiff(ctx context.Context, source string, d diff, b *budget) (err error) {
	if n := len(d.devices); n > 0 {
		c.notify("device files outside /dev are left out (%d, the first is %.200q); a program that needs one must create it with mknod", n, "/"+d.devices[0])
	}
	if d.hidesAll {
		c.dropOutputs()
	}
	if len(d.entries) == 0 {
		return nil
	}
	out := &layerOutput{key: d.cacheKey(), source: source}
	c.outputs = append(c.outputs, out)
	for _, e := range d.entries { // repeated layers and links to lower layers multiply content
		if err := b.content.spend(e.Size); err != nil {
			return err
		}
	}
	if known, ok := c.loadRecord(out.key); ok && len(known.Layers) == 1 {
		out.entry = known.Layers[0]
		return nil
	}
	spools := map[string]io.ReaderAt{}
	for _, e := range d.entries {
		in := c.inputs[e.diffID]
		if e.Size > 0 {
			if err := c.fetchInput(ctx, in); err != nil {
				return err
			}
			spools[e.diffID] = in.content
		}
	}
	if out.image, err = c.newSpool(); err != nil {
		return err
	}
	out.entry.Files, err = d.writeSquashfs(ctx, c.Squash, out.image, spools)
	return err
}

func (c *conversion) commitLayers(ctx context.Context) (stack []rootnode.Entry, err error) {
	for _, out := range c.outputs {
		if out.image != nil {
			if out.entry, err = c.storeLayer(ctx, out.image, out.entry.Files); err != nil {
				return nil, err
			}
			if err := c.writeCache(out.key, cacheRecord{Layers: []rootnode.Entry{out.entry}, Sources: []string{out.source}}); err != nil {
				return nil, err
			}
		}
		stack = pushLayer(stack, out.entry)
	}
	for diffID, in := range c.inputs {
		if in.cached == nil {
			if err := c.writeCache("listing "+diffID, in.entries); err != nil {
				return nil, err
			}
		}
	}
	return stack, nil
}

// pushLayer puts a layer on top of a copy of the stack. A layer covers every entry of an
// equal layer below, so that one is dropped: overlayfs refuses the same folder twice.
func pushLayer(stack []rootnode.Entry, top rootnode.Entry) []rootnode.Entry {
	return append([]rootnode.Entry{top}, slices.DeleteFunc(slices.Clone(stack), top.SameFiles)...)
}

// moveToFile moves the content of a spool to a named temporary file.
func (im *Importer) moveToFile(s *spool) (path string, err error) {
	if _, err := s.Seek(0, io.SeekStart); err != nil {
		return "", err
	}
	f, err := im.createTemp()
	if err != nil {
		return "", err
	}
	_, err = io.Copy(f, s.File)
	if err = errors.Join(err, f.Close(), s.Truncate(0)); err != nil {
		return "", errors.Join(err, os.Remove(f.Name()))
	}
	return f.Name(), nil
}

// storeLayer hands a converted layer to the store.
func (im *Importer) storeLayer(ctx context.Context, image *spool, files rootnode.Digest) (e rootnode.Entry, err error) {
	path, err := im.moveToFile(image)
	if err != nil {
		return e, err
	}
	if e, err = im.Store.AddImage(ctx, path, "layer", "squashfs"); err != nil {
		return e, errors.Join(err, ignoreMissing(os.Remove(path)))
	}
	e.Files = files
	return e, nil
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func (c *conversion) dropOutputs() {
	for _, out := range c.outputs {
		if out.image != nil {
			out.image.Close()
		}
	}
	c.outputs = nil
}

func (c *conversion) closeSpools() {
	c.dropOutputs()
	for _, in := range c.inputs {
		if in.content != nil {
			in.content.Close()
		}
	}
}
