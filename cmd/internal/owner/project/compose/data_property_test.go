package compose

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/fogvm/guestwire/seed"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// The sets of mounts that the user switches between, and the files that either side writes.
var (
	mountSets = [][]string{
		{"./data:/data"},
		{"./data/:/data", "./data/logs:/logs"},
		{"${PWD}/data:/data", `.\data:/again`},
		{"./data/logs/:/logs"},
		{"./data:/data:ro", "./data/logs:/logs"},
		{".:/project", "./data:/data"},
	}
	fixedMounts = []string{"./app.db:/app/app.db", "./settings.yml:/app/settings.yml:ro"}
	dataFiles   = []string{"app.db", "data/a", "data/key.pem", "data/sub/b", "data/logs/c"}
	packTime    = time.Unix(1735689600, 0)
)

// shipped is a pack, and the local state that it was made from.
type shipped struct {
	run     rootnode.RunConfig
	root    string
	secrets map[string][]byte
	mounts  []string
	local   map[string]string
}

// history runs the real translation and merge, with folders in place of a VM and its disks.
type history struct {
	dir           string
	mounts        []string
	local         map[string]string // by path in the project
	written       map[string]string // by the app
	image, serial int

	now, previous *shipped // nil: no instance
	running       bool
}

func must(t *rapid.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func putFile(t *rapid.T, name, text string) {
	must(t, errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text), 0o644)))
}

func (h *history) newText(author string) string {
	h.serial++
	return fmt.Sprint("PRIVATE KEY ", author, h.serial)
}

func (h *history) up(t *rapid.T) {
	project := filepath.Join(h.dir, "shop")
	mounts := slices.Concat(h.mounts, fixedMounts)
	putFile(t, filepath.Join(project, "compose.yaml"), web+"volumes: ['"+strings.Join(mounts, "', '")+"']")
	p, err := Load(t.Context(), Options{
		Files: []string{filepath.Join(project, "compose.yaml")}, Environ: []string{"PWD=" + project},
		IsCredential: func(name string) bool { return name == "key.pem" },
		Excluder:     func(string) (func(string, bool) bool, error) { return func(string, bool) bool { return false }, nil },
	})
	must(t, err)
	present := map[string]*rootnode.Root{}
	if h.now != nil && !p.IsRefused() {
		present["shop-web"] = &rootnode.Root{Run: h.now.run}
		p, err = p.Inherit(t.Context(), Deployed{Packs: present})
		must(t, err)
	}
	r := inheritRelease(t, p.Services[0], &image.Image{Name: fmt.Sprint("web:", h.image)}, present)
	r.CompareVolumes(present)
	if p.IsRefused() || len(r.Findings) > 0 && r.Findings[0].Level == Refusal {
		t.Fatal(p.Findings, r.Findings)
	}
	h.serial++
	next := &shipped{r.Run, filepath.Join(h.dir, fmt.Sprint("pack", h.serial)), r.service.Secrets, mounts, maps.Clone(h.local)}
	for _, f := range r.Files {
		must(t, filepath.WalkDir(f.Source, func(name string, d fs.DirEntry, err error) error {
			rel := path.Clean("./" + name[len(f.Source):])
			if err != nil || rel != "." && f.Exclude(rel) {
				return err
			}
			if d.IsDir() {
				return os.MkdirAll(filepath.Join(next.root, f.Target, rel), 0o755)
			}
			text, err := os.ReadFile(name)
			putFile(t, filepath.Join(next.root, f.Target, rel), string(text))
			if d.Name() == "key.pem" {
				t.Fatalf("%s is in the pack", name)
			}
			return errors.Join(err, os.Chtimes(filepath.Join(next.root, f.Target, rel), packTime, packTime))
		}))
	}
	h.now, h.previous = next, h.now
	h.boot(t)
}

func (h *history) boot(t *rapid.T) {
	m := seed.Merger{
		Root: h.now.root, Volumes: filepath.Join(h.dir, "volumes"), Release: h.now.root, Log: slog.New(slog.DiscardHandler),
		Sync: func() error { return nil }, ReadSecret: func(name string) ([]byte, error) { return h.now.secrets[name], nil },
	}
	for _, s := range h.now.run.Data.Seeds {
		_, err := m.Merge(s)
		must(t, err)
	}
	h.running = true
}

// guestPaths returns the paths at which Docker would show a file of the project.
func (h *history) guestPaths(file string, writable bool) (paths []string) {
	for _, m := range h.now.mounts {
		parts := strings.Split(m, ":")
		source := path.Clean(strings.NewReplacer("${PWD}", ".", `\`, "/").Replace(parts[0]))
		switch {
		case writable && len(parts) == 3:
		case source == ".":
			paths = append(paths, path.Join(parts[1], file))
		case isWithin(file, source):
			paths = append(paths, parts[1]+file[len(source):])
		}
	}
	return paths
}

// locate returns the place of a guest's path on this machine, as the innermost mount decides.
func (h *history) locate(name string) (found string, inVolume bool) {
	longest, cfg := 0, h.now.run
	try := func(target, at string, volume bool) {
		if isWithin(name, target) && len(target) > longest {
			longest, found, inVolume = len(target), at+name[len(target):], volume
		}
	}
	for _, v := range cfg.Volumes {
		if !slices.Contains(cfg.Data.Hidden, v.Path) {
			try(v.Path, filepath.Join(h.dir, "volumes", v.Folder()), true)
		}
	}
	for _, v := range cfg.Data.Views {
		try(v.Path, filepath.Join(h.dir, "volumes", v.OnDisk()), true)
	}
	for _, m := range cfg.Mounts {
		if m.Kind == run.MountSecret {
			try(m.Path, "secret:"+m.Source, false)
		} else {
			try(m.Path, filepath.Join(h.now.root, m.Source), false)
		}
	}
	return found, inVolume
}

func (h *history) check(t *rapid.T) {
	if !h.running {
		return
	}
	for _, file := range dataFiles {
		want, written := h.written[file]
		if !written {
			if want = h.now.local[file]; want == "" { // a missing source deletes nothing
				continue
			}
		}
		for _, name := range h.guestPaths(file, false) {
			at, _ := h.locate(name)
			got, err := os.ReadFile(at)
			if secret, ok := strings.CutPrefix(at, "secret:"); ok {
				got, err = h.now.secrets[secret], nil
			}
			if string(got) != want {
				t.Fatalf("%s has %q, %v; want %q\nmounts: %s", name, got, err, want, describeLayout(h.now.run))
			}
		}
	}
}

// The app keeps each file that it wrote to a writable mount, and every other file is the local one.
func TestNoSequenceLosesWhatTheAppWrote(t *testing.T) {
	parent := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		dir, err := os.MkdirTemp(parent, "")
		must(t, err)
		defer os.RemoveAll(dir)
		h := &history{dir: dir, mounts: rapid.SampledFrom(mountSets).Draw(t, "mounts"), local: map[string]string{}, written: map[string]string{}}
		t.Repeat(map[string]func(*rapid.T){
			"":   h.check,
			"up": h.up,
			"new image": func(t *rapid.T) {
				h.image++
				h.up(t)
			},
			"other mounts": func(t *rapid.T) { h.mounts = rapid.SampledFrom(mountSets).Draw(t, "mounts") },
			"down": func(t *rapid.T) {
				if h.running = false; h.now != nil && len(h.now.run.Volumes) == 0 { // the instance is deleted
					h.now, h.previous = nil, nil
					must(t, os.RemoveAll(filepath.Join(dir, "volumes")))
				}
			},
			"undo": func(t *rapid.T) {
				if h.previous == nil || !h.running {
					t.Skip()
				}
				h.now, h.previous = h.previous, nil
				h.boot(t)
			},
			"edit": func(t *rapid.T) {
				file := rapid.SampledFrom(append([]string{"settings.yml"}, dataFiles...)).Draw(t, "file")
				h.local[file] = h.newText("local")
				putFile(t, filepath.Join(dir, "shop", file), h.local[file])
			},
			"delete": func(t *rapid.T) {
				gone := rapid.SampledFrom(append([]string{"data", "data/logs"}, dataFiles...)).Draw(t, "path")
				maps.DeleteFunc(h.local, func(file, _ string) bool { return isWithin(file, gone) })
				must(t, os.RemoveAll(filepath.Join(dir, "shop", gone)))
			},
			"the app writes": func(t *rapid.T) {
				file := rapid.SampledFrom(dataFiles).Draw(t, "file")
				if !h.running || len(h.guestPaths(file, true)) == 0 {
					t.Skip()
				}
				name := rapid.SampledFrom(h.guestPaths(file, true)).Draw(t, "path")
				at, inVolume := h.locate(name)
				if !inVolume {
					t.Fatalf("%s is in no volume: %s", name, describeLayout(h.now.run))
				}
				h.written[file] = h.newText("app")
				putFile(t, at, h.written[file])
				if h.previous != nil && !slices.Equal(h.previous.mounts, h.now.mounts) {
					h.previous = nil // the earlier pack may lack this volume
				}
			},
		})
	})
}
