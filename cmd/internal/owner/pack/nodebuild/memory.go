package nodebuild

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// memory has the results of earlier jobs, and the entries of their images. A record that cannot be read,
// or whose images the store has lost, counts as absent.
type memory struct {
	dir   string
	store *store.Store
}

// resultName returns "" for a request whose result may differ next time.
func resultName(r *request) string {
	if r.Rebuild || r.Image != nil && r.Image.Plan.mayChange() {
		return ""
	}
	self, err := os.Executable()
	if err != nil {
		return ""
	}
	program, err := os.Stat(self) // another form may build differently
	if err != nil {
		return ""
	}
	plain, _ := splitPositions(*r)
	plain.NoCache = false
	parts := []any{program.Size(), program.ModTime(), plain, slices.Sorted(maps.Keys(r.Secrets))}
	if f := r.Formfile; f != nil {
		var lock []byte
		if f.Lock != nil && len(f.Lock.Installs) > 0 {
			lock = f.Lock.Format()
		}
		parts = append(parts, f.File.InitWritten, lock)
	}
	text, err := json.Marshal(parts)
	if err != nil {
		return ""
	}
	return fmt.Sprintf("result-%x.json", sha256.Sum256(text))
}

// splitPositions takes the lines and columns out of a request, because a new setting moves the steps
// below it.
func splitPositions(r request) (_ request, positions []formfile.Pos) {
	if r.Formfile != nil {
		f := *r.Formfile.File
		f.Steps, f.Users = slices.Clone(f.Steps), slices.Clone(f.Users)
		for i := range f.Steps {
			positions, f.Steps[i].Pos = append(positions, f.Steps[i].Pos), formfile.Pos{}
		}
		for i := range f.Users {
			positions, f.Users[i].Pos = append(positions, f.Users[i].Pos), formfile.Pos{}
		}
		r.Formfile = new(*r.Formfile)
		r.Formfile.File = &f
	}
	if r.Image != nil {
		r.Image = new(*r.Image)
		r.Image.Plan = slices.Clone(r.Image.Plan)
		for i := range r.Image.Plan {
			n := &r.Image.Plan[i].Node
			positions, n.Line = append(positions, formfile.Pos{Line: n.Line}), 0
		}
	}
	return r, positions
}

// A result is the record of a job.
type result struct {
	Built     build.Built
	Positions []formfile.Pos // of the request; a warning may name them
}

func (m memory) recallResult(r *request) *build.Built {
	var kept result
	name := resultName(r)
	if name == "" || r.NoCache || !m.read(name, &kept) || slices.ContainsFunc(kept.Built.Layers, m.lacks) {
		return nil
	}
	built := kept.Built
	if _, positions := splitPositions(*r); len(built.Warnings) > 0 && !slices.Equal(positions, kept.Positions) {
		return nil
	}
	if r.Squash != nil && len(built.Layers) != 1 {
		return nil
	}
	for i := 0; built.Source != nil && i < len(built.Source.Installs); i++ {
		if _, err := m.store.KeptPackages(built.Source.Installs[i]); err != nil {
			return nil
		}
	}
	return &built
}

// keepResult files a Formfile's result under its own lock, because the next build starts with that one.
func (m memory) keepResult(r request, built *build.Built) error {
	if r.Formfile != nil && built.Lock != nil {
		r.Formfile = new(*r.Formfile)
		r.Formfile.Lock = built.Lock
	}
	if name := resultName(&r); name != "" {
		_, positions := splitPositions(r)
		return m.write(name, result{*built, positions})
	}
	return nil
}

func imageName(sum rootnode.Digest) string { return fmt.Sprintf("image-%x.json", []byte(sum)) }

func (m memory) recallImage(sum rootnode.Digest) (e rootnode.Entry, ok bool) {
	ok = m.read(imageName(sum), &e) && !m.lacks(e)
	return e, ok
}

func (m memory) keepImage(e rootnode.Entry) error { return m.write(imageName(e.SHA256), e) }

func (m memory) lacks(e rootnode.Entry) bool {
	_, err := m.store.Path(e)
	return err != nil
}

func (m memory) read(name string, into any) bool {
	return jsonfile.Read(filepath.Join(m.dir, name), into) == nil
}

func (m memory) write(name string, value any) error {
	if err := os.MkdirAll(m.dir, 0o700); err != nil {
		return err
	}
	return jsonfile.Write(filepath.Join(m.dir, name), value)
}

// Prune removes the files below dir that were last written before the given time.
func Prune(dir string, before time.Time) error {
	return filepath.WalkDir(dir, func(name string, d fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil {
			info, err = d.Info()
		}
		if err == nil && info.Mode().IsRegular() && info.ModTime().Before(before) {
			err = os.Remove(name)
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	})
}
