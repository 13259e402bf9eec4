package image

import (
	"archive/tar"
	"context"
	"path"
	"strings"
)

// fixedTime is the Unix time of entries without a time. The builder uses the same value.
const fixedTime = 1735689600

// tree is the merged file system of the layers so far, without content. Layers are applied as a
// container runtime would unpack them. takeDiff then returns the changes in the form for overlayfs.
type tree struct {
	root   *node
	layer  int // the layer being applied, from 1
	taken  int // the last layer that takeDiff has covered
	budget *budget
}

type node struct {
	*entry   // hard links share it
	children map[string]*node
	removed  map[string]bool // children from earlier diffs that were removed or replaced

	// The last layer that added the node, listed it, changed it or a descendant, or made it opaque.
	created, declared, touched, cleared int
}

var impliedFolder = &entry{Type: tar.TypeDir, Mode: 0o755, Time: fixedTime}

func newTree(b *budget) *tree { return &tree{root: &node{entry: impliedFolder}, budget: b} }

func (t *tree) applyLayer(ctx context.Context, entries []entry) error {
	t.layer++
	for i := range entries {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := t.applyEntry(&entries[i]); err != nil {
			return err
		}
	}
	return nil
}

func (t *tree) applyEntry(e *entry) error {
	if e.Type == typeWhiteout || e.Type == typeOpaque {
		return t.applyWhiteout(e)
	}
	dir, _, err := t.resolvePath(path.Dir(e.Name), true)
	base := path.Base(e.Name)
	name := path.Join(dir, base)
	if err != nil || isKernelPath(name) {
		return err
	}
	if e.Type == tar.TypeLink {
		if e, err = t.findLinkTarget(e); err != nil {
			return err
		}
	}
	parent, err := t.makeFolders(dir)
	if err != nil {
		return err
	}
	n := parent.children[base]
	if n == nil || n.Type != tar.TypeDir || e.Type != tar.TypeDir {
		if n, err = t.addNode(parent, name, e); err != nil {
			return err
		}
	}
	n.entry, n.declared, n.touched = e, t.layer, t.layer
	return nil
}

func (t *tree) findLinkTarget(link *entry) (*entry, error) {
	_, parent, err := t.resolvePath(path.Dir(link.Link), true)
	if err != nil {
		return nil, err
	}
	target := parent.findChild(path.Base(link.Link))
	if target == nil || target.Type == tar.TypeDir {
		return nil, invalidf("%.200q is a hard link to %.200q, which is not a file of the image", link.Name, link.Link)
	}
	return target.entry, nil
}

// applyWhiteout does not follow links of its own layer: some builders replace a folder by a
// link, and then list whiteouts for the content that the folder had.
func (t *tree) applyWhiteout(e *entry) error {
	dir, base := path.Dir(e.Name), path.Base(e.Name)
	if e.Type == typeOpaque {
		dir = e.Name
	}
	dir, n, err := t.resolvePath(dir, false)
	if err != nil || isKernelPath(dir) || n != nil && n.Type != tar.TypeDir || e.Type == typeWhiteout && n.findChild(base) == nil {
		return err
	}
	if n, err = t.makeFolders(dir); err != nil {
		return err
	}
	if e.Type == typeOpaque {
		t.clearFolder(n)
	} else {
		t.hideChild(n, base)
	}
	return nil
}

// hideChild removes the parts of a child that come from lower layers.
func (t *tree) hideChild(parent *node, name string) {
	if n := parent.children[name]; n.touched < t.layer {
		t.removeChild(parent, name)
	} else if n.Type == tar.TypeDir {
		if n.declared < t.layer {
			n.entry = impliedFolder
		}
		t.clearFolder(n)
	}
}

func (t *tree) clearFolder(n *node) {
	if n.cleared == t.layer {
		return
	}
	n.cleared = t.layer
	for name := range n.children {
		t.hideChild(n, name)
	}
}

func (t *tree) removeChild(parent *node, name string) {
	if n := parent.children[name]; n != nil && n.created <= t.taken {
		if parent.removed == nil {
			parent.removed = map[string]bool{}
		}
		parent.removed[name] = true
	}
	delete(parent.children, name)
}

func (t *tree) addNode(parent *node, name string, e *entry) (*node, error) {
	base := strings.Clone(path.Base(name))
	if len(name) > maxPath || len(base) > maxFileName || strings.Count(name, "/") > maxDepth {
		return nil, invalidf("the name %.200q is too long or too deep", name)
	}
	if err := t.budget.spendEntry(len(name) + len(e.Link) + e.xattrBytes()); err != nil {
		return nil, err
	}
	t.removeChild(parent, base)
	if parent.children == nil {
		parent.children = map[string]*node{}
	}
	n := &node{entry: e, created: t.layer}
	parent.children[base] = n
	return n, nil
}

func (n *node) findChild(name string) *node {
	if n == nil {
		return nil
	}
	return n.children[name]
}

// makeFolders makes all folders of a resolved path part of the current layer. Folders that
// exist keep their owner and mode.
func (t *tree) makeFolders(dir string) (n *node, err error) {
	n = t.root
	end := -1
	for part := range strings.FieldsFuncSeq(dir, func(r rune) bool { return r == '/' }) {
		end += 1 + len(part)
		child := n.children[part]
		if child == nil || child.Type != tar.TypeDir {
			if child != nil && child.touched == t.layer {
				return nil, invalidf("%.200q is not a folder, but has entries below it", dir[:end])
			}
			if child, err = t.addNode(n, dir[:end], impliedFolder); err != nil {
				return nil, err
			}
		}
		child.touched, n = t.layer, child
	}
	return n, nil
}

// resolvePath follows the symbolic links in a path, those of the current layer only if
// ownLinks is set. The root is "". The node is nil if nothing has that path.
func (t *tree) resolvePath(name string, ownLinks bool) (string, *node, error) {
	var parts []string
	nodes := []*node{t.root}
	for rest, links, steps := name, 0, 0; rest != ""; steps++ {
		if links > 40 || steps > 4*maxDepth {
			return "", nil, invalidf("the path %.200q is too deep, or has a loop of links", name)
		}
		var part string
		part, rest, _ = strings.Cut(rest, "/")
		switch n := nodes[len(parts)].findChild(part); {
		case part == "" || part == ".":
		case part == ".." && len(parts) == 0:
			return "", nil, invalidf("a link in the path %.200q leads out of the image", name)
		case part == "..":
			parts, nodes = parts[:len(parts)-1], nodes[:len(parts)]
		case n != nil && n.Type == tar.TypeSymlink && (ownLinks || n.touched < t.layer):
			if path.IsAbs(n.Link) {
				parts, nodes = nil, nodes[:1]
			}
			rest, links = n.Link+"/"+rest, links+1
		default:
			parts, nodes = append(parts, part), append(nodes, n)
		}
	}
	return strings.Join(parts, "/"), nodes[len(parts)], nil
}
