package build

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/formthefog/formation/fogvm/build/buildplan"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// A tree is a file system that steps read: either diffs on an image's layers, or a folder.
type tree struct {
	id     string           // identifies its content
	images []rootnode.Entry // topmost first
	steps  []*cachedStep    // topmost first

	// fill writes the folder. It is called when a step that reads the tree is not cached.
	fill func(ctx context.Context, dir string) error
	// capabilities belong on the files of fill, by path. Only root of the sandbox can set them.
	capabilities map[string][]byte
	dir          string
	content      []byte // of a part of the context: a digest that ignores the umask of the checkout
}

func imageTree(layers []rootnode.Entry) *tree {
	k := newKey("image")
	for _, e := range layers {
		k.add(string(e.SHA256))
	}
	return &tree{id: k.hexSum(), images: layers}
}

func (t *tree) layers() []rootnode.Entry {
	var out []rootnode.Entry
	for _, step := range t.steps {
		if step.Entry != nil {
			out = append(out, *step.Entry)
		}
	}
	return append(out, t.images...)
}

// sources finds and opens everything that the steps of one build read.
type sources struct {
	ws      *workspace
	ctxDir  *buildContext
	store   Store
	secrets map[string][]byte

	trees   map[*buildplan.Node]*tree
	canLoop *bool // whether squashfs images can be mounted; nil: not tried yet
}

func newSources(w *workspace, dir *buildContext, s Store, secrets map[string][]byte) *sources {
	return &sources{ws: w, ctxDir: dir, store: s, secrets: secrets, trees: map[*buildplan.Node]*tree{}}
}

// treeOf returns scratch, an image, or the result of a step that has run.
func (s *sources) treeOf(n *buildplan.Node) *tree {
	switch {
	case n == nil:
		return imageTree(nil)
	case n.IsStep():
		return s.trees[n]
	}
	return imageTree(n.Image)
}

// checkInputs finds missing files and secrets before the first slow step.
func (s *sources) checkInputs(n *buildplan.Node) error {
	if err := s.ctxDir.checkSources(n); err != nil {
		return inputErrorf("%v", err)
	}
	for _, m := range n.Mounts() {
		if _, given := s.secrets[m.ID]; m.Type == formfile.MountSecret && m.Required && !given {
			return inputErrorf("%s%s, and the build was not given it", missingSecret, m.ID)
		}
	}
	return nil
}

// findInputs returns the tree that each action or mount of a step reads. shipped is true if the
// step's files go into the pack.
func (s *sources) findInputs(ctx context.Context, n *buildplan.Node, shipped bool) ([]*tree, error) {
	var trees []*tree
	for _, a := range n.Actions {
		use := forCopy
		if shipped && len(a.Include)+len(a.Exclude) == 0 {
			use = forPack
		}
		t, err := s.findTree(ctx, a.From, patternOf(a), use)
		if err != nil {
			return nil, err
		}
		trees = append(trees, t)
	}
	for _, m := range n.Mounts() {
		t, err := s.findTree(ctx, m.From, m.Source, forMount)
		if err != nil {
			return nil, err
		}
		trees = append(trees, t)
	}
	return trees, nil
}

// findTree returns a node's tree. For the context, the tree contains only the matches of pattern.
func (s *sources) findTree(ctx context.Context, n *buildplan.Node, pattern string, use contextUse) (*tree, error) {
	switch {
	case n != nil && n.Context:
		return s.ctxDir.selectFiles(ctx, pattern, use)
	case n != nil && n.Download != nil:
		return s.downloadTree(ctx, n.Download)
	case n != nil && n.Git != nil:
		return s.checkoutTree(ctx, n.Git)
	}
	return s.treeOf(n), nil
}

// stepKey hashes a step's parent, its instruction and the content of its inputs. It excludes the
// values of secrets and the content of caches.
func stepKey(parent string, n *buildplan.Node, inputs []*tree) (string, error) {
	text, err := json.Marshal([]any{n.Run, n.Actions})
	if err != nil {
		return "", err
	}
	k := newKey("plan/2", parent, string(text))
	for _, t := range inputs {
		k.add(t.id)
	}
	return k.hexSum(), nil
}

// newFolder makes an empty folder that lasts until the build ends.
func (s *sources) newFolder() (string, error) {
	dir, err := s.ws.stepDir()
	return filepath.Join(dir, "fs", "upper"), err
}

func (s *sources) openTree(ctx context.Context, t *tree) (st stack, err error) {
	dir, err := s.ws.stepDir()
	if err != nil {
		return st, err
	}
	st = stack{Base: t.dir, Scratch: filepath.Join(dir, "mnt")}
	if st.Base == "" {
		st.Base = filepath.Join(dir, "fs", "upper")
		if t.fill != nil {
			t.dir = st.Base
			if err = t.fill(ctx, t.dir); err == nil && len(t.capabilities) > 0 {
				_, err = s.ws.spawn.runHelper(ctx, helperCall{req: request{Mode: modeCapabilities, Target: t.dir, Capabilities: t.capabilities}})
			}
			return st, err
		}
	}
	for _, step := range t.steps {
		st.Lowers = append(st.Lowers, step.upperDir())
	}
	for _, e := range t.images {
		layer, err := s.openLayer(ctx, e)
		if err != nil {
			return st, fmt.Errorf("open a layer of the image: %w", err)
		}
		if !slices.Contains(st.Layers, layer) { // overlayfs refuses a folder twice; the upper one hides the lower
			st.Layers = append(st.Layers, layer)
		}
	}
	return st, nil
}

// openLayer returns a layer's squashfs file, or an unpacked folder if the host cannot mount it.
func (s *sources) openLayer(ctx context.Context, e rootnode.Entry) (string, error) {
	file, err := s.store.Path(e)
	if err != nil {
		return "", err
	}
	if file, err = filepath.Abs(file); err != nil {
		return "", err
	}
	if s.canLoop == nil && !s.ws.spawn.userns {
		scratch, err := s.newFolder()
		if err != nil {
			return "", err
		}
		_, err = s.ws.spawn.runHelper(ctx, helperCall{req: request{Mode: modeProbe, Stack: stack{Base: file, IsImage: true, Scratch: scratch}}})
		if err != nil && !errors.Is(err, ErrUnsupported) {
			return "", err
		}
		s.canLoop = new(err == nil)
	}
	if s.canLoop != nil && *s.canLoop {
		return file, nil
	}
	return s.unpackLayer(ctx, e, file)
}

// unpackLayer keeps the files of a layer in the cache, as if a step had made them.
func (s *sources) unpackLayer(ctx context.Context, e rootnode.Entry, file string) (string, error) {
	boot, err := bootID() // in the key, because nothing here is synced to disk
	if err != nil {
		return "", err
	}
	key := newKey("unpacked", boot, string(e.SHA256)).hexSum()
	if step, ok := s.ws.lookupStep(key, s.store); ok {
		return step.upperDir(), nil
	}
	dir, err := s.ws.stepDir()
	if err != nil {
		return "", err
	}
	rep, err := s.ws.spawn.runHelper(ctx, helperCall{req: request{Mode: modeExtractLayer, Target: filepath.Join(dir, "fs", "upper"), Stack: stack{Base: file}}})
	if err != nil {
		return "", err
	}
	step := &cachedStep{Bytes: rep.Bytes, Text: "a layer of an image", Kept: true}
	if err := s.ws.commitStep(ctx, dir, key, step); err != nil {
		return "", err
	}
	return step.upperDir(), nil
}

// applyActions runs a helper that executes COPY, ADD or WORKDIR on the stack of req.
func (s *sources) applyActions(ctx context.Context, req request, actions []buildplan.Action, inputs []*tree) error {
	req.Mode = modeActions
	for i, a := range actions {
		from, err := s.openTree(ctx, inputs[i])
		if err != nil {
			return err
		}
		req.Actions = append(req.Actions, actionRequest{a, from})
	}
	_, err := s.ws.spawn.runHelper(ctx, helperCall{req: req})
	return err
}
