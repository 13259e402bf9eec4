package build

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/moby/patternmatcher"

	"github.com/formthefog/formation/fogvm/build/buildplan"
	"github.com/formthefog/formation/fogvm/build/credential"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/formfile"
)

// Credentials are the files of a context that look like credentials, and that a build would put into its pack
// although no COPY names them.
type Credentials struct {
	Files      []string // sorted
	IgnoreFile string   // the name of the one in use, or the default name
}

// KnownFiles is what the caller knows about a context's files.
type KnownFiles struct {
	IsSource func(name string) bool // such a file is never a credential
	Secrets  []fs.FileInfo          // these are credentials, whatever their names
	Values   [][]byte               // so is a file that has only one of these, and perhaps a line break
}

// FindCredentials searches what the Formfile of opts copies. It needs no sandbox, and leaves mistakes in the sources to the build.
func FindCredentials(opts Options, known KnownFiles) (_ Credentials, err error) {
	c, err := openContext(opts.Context, cmp.Or(opts.Formfile, formfileName))
	if err != nil {
		return Credentials{}, err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	c.skipContent = true
	var copied, named []string
	for _, step := range opts.File.Steps {
		if step.Copy == nil {
			continue
		}
		set, _ := c.resolveCopy(step.Copy)
		for _, e := range set.entries {
			copied = append(copied, e.From)
		}
		named = append(named, step.Copy.Sources...)
	}
	return c.selectCredentials(copied, named, known)
}

// FindImageCredentials is FindCredentials for a Dockerfile. A file of an earlier stage counts if a COPY --from
// takes it along.
func FindImageCredentials(ctx context.Context, opts ImageOptions, known KnownFiles) (_ Credentials, err error) {
	c, err := openDockerContext(opts)
	if err != nil {
		return Credentials{}, err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	var all Credentials
	steps, named := opts.Plan.Steps(), []string{}
	for _, n := range steps {
		for _, a := range n.Actions {
			if a.From != nil && a.From.Context {
				named = append(named, patternOf(a))
			}
		}
	}
	for _, n := range steps {
		for _, a := range n.Actions {
			if a.From == nil || !a.From.Context {
				continue
			}
			var copied []string
			if err := c.walkSelection(ctx, relativeSource(patternOf(a)), forCopy, func(name string) error {
				copied = append(copied, name)
				return nil
			}); err != nil {
				return all, cmp.Or(ctx.Err(), inputErrorAt(opts.Dockerfile, n, err))
			}
			found, err := c.selectCredentials(copied, named, known)
			if err != nil {
				return all, inputErrorAt(opts.Dockerfile, n, err)
			}
			for _, name := range found.Files {
				if to, isCopied := copiedTo(a, "/"+name); isCopied && reachesImage(opts.Plan, n, to) {
					all.Files = append(all.Files, name)
				}
			}
		}
	}
	slices.Sort(all.Files)
	return Credentials{slices.Compact(all.Files), c.ignoreName}, nil
}

func inputErrorAt(file string, n *buildplan.Node, err error) error {
	return &ContextError{file, formfile.Pos{Line: n.Line, Col: 1}, "COPY cannot read the context: " + err.Error()}
}

func (c *buildContext) selectCredentials(copied, named []string, known KnownFiles) (Credentials, error) {
	found := Credentials{IgnoreFile: c.ignoreName}
	for _, name := range copied {
		if known.IsSource(name) || credential.IsInLibrary(name) {
			continue
		}
		if is, err := c.isCredential(name, known); err != nil {
			return found, fmt.Errorf("look for credentials: %w", err)
		} else if is && !slices.ContainsFunc(named, func(source string) bool { return relativeSource(source) == name }) {
			found.Files = append(found.Files, name)
		}
	}
	slices.Sort(found.Files)
	found.Files = slices.Compact(found.Files)
	return found, nil
}

func (c *buildContext) isCredential(name string, known KnownFiles) (_ bool, err error) {
	st, err := c.root.Lstat(name)
	if err != nil || !st.Mode().IsRegular() || st.Size() == 0 {
		return false, err
	}
	if slices.ContainsFunc(known.Secrets, func(secret fs.FileInfo) bool { return os.SameFile(secret, st) }) {
		return true, nil
	}
	// A .pem file may have only certificates, or a key after them.
	isPEM, limit := strings.EqualFold(path.Ext(name), ".pem"), int64(1<<10)
	if isPEM {
		limit = 1 << 20
	} else if credential.IsName(name) {
		return true, nil
	}
	f, err := c.root.Open(name)
	if err != nil {
		return false, err
	}
	values := lists.Filter(known.Values, func(v []byte) bool {
		return st.Size() >= int64(len(bytes.TrimSpace(v))) && st.Size() <= int64(len(v)+len("\r\n"))
	})
	if len(values) > 0 {
		limit = st.Size()
	}
	head, err := io.ReadAll(io.LimitReader(f, limit))
	isValue := slices.ContainsFunc(values, func(v []byte) bool { return bytes.Equal(bytes.TrimSpace(v), bytes.TrimSpace(head)) })
	return isValue || credential.HasPrivateKey(head), errors.Join(err, f.Close())
}

// reachesImage reports whether the file that a step has put at a path gets into an image. It assumes that no RUN
// moves or removes the file, and that a file with very many copies gets there.
func reachesImage(image, step *buildplan.Node, file string) bool {
	type place struct {
		step *buildplan.Node
		file string
	}
	const maxPlaces = 64
	steps, places := image.Steps(), []place{{step, file}}
	for i := 0; i < len(places); i++ {
		if buildsOn(image, places[i].step) || i == maxPlaces {
			return true
		}
		for _, n := range steps {
			for _, a := range n.Actions {
				if to, isCopied := copiedTo(a, places[i].file); isCopied && buildsOn(a.From, places[i].step) {
					places = append(places, place{n, to})
				}
			}
		}
	}
	return false
}

func buildsOn(n, step *buildplan.Node) bool {
	for n.IsStep() && n != step {
		n = n.Parent
	}
	return n == step
}

// copiedTo returns where an action puts a file of its source. file is absolute.
func copiedTo(a buildplan.Action, file string) (to string, isCopied bool) {
	source, top := path.Clean("/"+a.Source), file
	isSource := func(name string) bool {
		matches, _ := path.Match(source, name) // a bad pattern matches nothing
		return name == source || a.Wildcards && matches && name != "/"
	}
	for !isSource(top) {
		if top == "/" {
			return "", false
		}
		top = path.Dir(top)
	}
	rest := strings.TrimPrefix(file[len(top):], "/")
	if rest == "" {
		rest = path.Base(file)
	}
	matches := func(patterns []string) bool {
		matches, _ := patternmatcher.MatchesOrParentMatches(rest, relativePatterns(patterns)) // the build reports a bad pattern
		return matches
	}
	if matches(a.Exclude) || len(a.Include) > 0 && !matches(a.Include) {
		return "", false
	}
	return path.Join("/", a.Dest, rest), true
}

func relativePatterns(patterns []string) []string {
	return lists.Map(patterns, func(p string) string { return strings.TrimPrefix(p, "/") })
}
