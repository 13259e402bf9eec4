package build

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
	"syscall"

	"github.com/formthefog/formation/fogvm/build/buildplan"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// A Selection is the part of a context that a build reads. A folder with only these files builds the
// same layers, so it is all that another machine needs. Selecting needs no sandbox.
type Selection struct {
	Files      []SelectedFile // sorted by path
	IgnoreFile string         // the name of the one in use, or the default name
	Warnings   []string       // about files that are not selected
}

// SelectedFile is a file, a folder or a symlink. No symlink is among its parents.
type SelectedFile struct {
	Path   string // with slashes
	Mode   fs.FileMode
	Link   string // of a symlink; of a file, the earlier path that it is a hard link to
	Size   int64
	SHA256 rootnode.Digest // of a file
}

// Select returns what the Formfile of opts reads. A mistake in its sources is a *ContextError.
func Select(ctx context.Context, opts Options) (_ *Selection, err error) {
	c, err := openContext(opts.Context, cmp.Or(opts.Formfile, formfileName))
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	c.skipContent = true
	s := newSelector(c)
	if err := s.addPath(c.ignoreName, true); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var errs []error
	for _, step := range opts.File.Steps {
		if step.Copy != nil {
			errs = append(errs, s.addCopy(opts.File.Source, step)...)
		}
		if err := s.addInputs(ctx, mountsNode(step)); err != nil {
			errs = append(errs, &ContextError{opts.File.Source, step.Pos, err.Error()})
		}
	}
	c.warnDockerIgnore()
	return s.finish(ctx, errs)
}

// SelectForImage is Select for a Dockerfile.
func SelectForImage(ctx context.Context, opts ImageOptions) (_ *Selection, err error) {
	c, err := openDockerContext(opts)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	s := newSelector(c)
	var errs []error
	for _, n := range opts.Plan.Steps() {
		if err := s.addInputs(ctx, n); err != nil {
			errs = append(errs, &ContextError{opts.Dockerfile, formfile.Pos{Line: n.Line, Col: 1}, err.Error()})
		}
	}
	return s.finish(ctx, errs)
}

func mountsNode(step formfile.Step) *buildplan.Node {
	run := &buildplan.Run{}
	for _, m := range step.Mounts {
		mount := buildplan.Mount{
			Type: m.Type, Target: m.Target, Source: m.Source, ID: m.ID, Env: m.Env,
			Required: m.Required, ReadOnly: m.ReadOnly, UID: m.UID, GID: m.GID, Mode: m.Mode,
		}
		if m.Type == formfile.MountBind {
			mount.From = &buildplan.Node{Context: true}
		}
		run.Mounts = append(run.Mounts, mount)
	}
	return &buildplan.Node{Run: run}
}

type selector struct {
	*buildContext
	found   map[string]fs.FileInfo
	listing map[string][]fs.DirEntry // by folder, sorted
}

func newSelector(c *buildContext) *selector {
	return &selector{c, map[string]fs.FileInfo{}, map[string][]fs.DirEntry{}}
}

func (s *selector) addCopy(source string, step formfile.Step) (errs []error) {
	set, bad := s.resolveStep(source, step)
	for _, e := range bad {
		errs = append(errs, e)
	}
	for word := 0; word < len(step.Copy.Sources) && len(bad) == 0; word++ {
		names, err := s.expandSource(step.Copy.Sources[word])
		for _, name := range names {
			err = cmp.Or(err, s.addPath(name, true))
		}
		for _, e := range set.entries {
			if e.word == word && err == nil {
				err = s.addPath(e.From, false)
			}
		}
		if err != nil {
			errs = append(errs, &ContextError{source, step.Words[word], "COPY " + err.Error()})
		}
	}
	return errs
}

// addInputs adds what the actions and mounts of a step read.
func (s *selector) addInputs(ctx context.Context, n *buildplan.Node) error {
	if err := s.checkSources(n); err != nil {
		return err
	}
	add := func(from *buildplan.Node, pattern string, use contextUse) error {
		if from == nil || !from.Context {
			return nil
		}
		if err := s.walkSelection(ctx, relativeSource(pattern), use, func(name string) error { return s.addPath(name, false) }); err != nil {
			return fmt.Errorf("COPY cannot read the context: %w", err)
		}
		return nil
	}
	for _, a := range n.Actions {
		if err := add(a.From, patternOf(a), forCopy); err != nil {
			return err
		}
	}
	for _, m := range n.Mounts() {
		if err := add(m.From, m.Source, forMount); err != nil {
			return err
		}
	}
	return nil
}

// maxLinks is how many symlinks one path may pass, as in Linux.
const maxLinks = 40

// addPath adds a path with the folders and symlinks that lead to it. follow applies to its last part.
func (s *selector) addPath(name string, follow bool) error {
	at, rest := ".", strings.Split(name, "/")
	for links := 0; len(rest) > 0; {
		next := path.Join(at, rest[0])
		rest = rest[1:]
		if next == "." {
			at = next
			continue
		}
		st, err := s.lookUp(next)
		if err != nil {
			return err
		}
		if st.Mode()&fs.ModeSymlink == 0 || len(rest) == 0 && !follow {
			at = next
			continue
		}
		target, err := s.root.Readlink(next)
		if links++; err != nil || links > maxLinks || path.IsAbs(target) {
			return fmt.Errorf("%s: the symlink leaves the context or leads nowhere", next)
		}
		rest = append(strings.Split(target, "/"), rest...)
	}
	return nil
}

// lookUp selects one entry. Its name must match exactly, as on Linux. Otherwise a system that ignores
// case would let a build read an ignored file under another spelling.
func (s *selector) lookUp(name string) (fs.FileInfo, error) {
	if st := s.found[name]; st != nil {
		return st, nil
	}
	st, err := s.root.Lstat(name)
	if err != nil {
		return nil, err
	}
	dir := path.Dir(name)
	if s.listing[dir] == nil {
		if s.listing[dir], err = fs.ReadDir(s.root.FS(), dir); err != nil {
			return nil, err
		}
	}
	compare := func(e fs.DirEntry, base string) int { return strings.Compare(e.Name(), base) }
	if _, exact := slices.BinarySearchFunc(s.listing[dir], path.Base(name), compare); !exact {
		return nil, fmt.Errorf("%s: the context spells this name differently; check upper and lower case", name)
	}
	s.found[name] = st
	return st, nil
}

type fileID struct{ device, inode uint64 }

// finish reads the selected files, unless there are errors.
func (s *selector) finish(ctx context.Context, errs []error) (*Selection, error) {
	if err := cmp.Or(ctx.Err(), joinErrors(errs)); err != nil {
		return nil, err
	}
	out, firstNames := &Selection{IgnoreFile: s.ignoreName, Warnings: s.warnings}, map[fileID]string{}
	for _, name := range slices.Sorted(maps.Keys(s.found)) {
		st := s.found[name]
		f, err := SelectedFile{Path: name, Mode: st.Mode()}, ctx.Err()
		if st.Mode()&fs.ModeSymlink != 0 {
			f.Link, err = s.root.Readlink(name)
		} else if st.Mode().IsRegular() && err == nil {
			if raw, ok := st.Sys().(*syscall.Stat_t); ok && raw.Nlink > 1 {
				id := fileID{uint64(raw.Dev), raw.Ino}
				if f.Link = firstNames[id]; f.Link == "" {
					firstNames[id] = name
				}
			}
			sum := sha256.New()
			f.Size, err = s.copyContent(name, sum)
			f.SHA256 = sum.Sum(nil)
		}
		if err != nil {
			return nil, fmt.Errorf("read the context: %w", err)
		}
		out.Files = append(out.Files, f)
	}
	return out, nil
}
