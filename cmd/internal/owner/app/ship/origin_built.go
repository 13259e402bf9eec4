package ship

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/jsonfile"
)

// A pack does not tell its origin, because the same files must give the same CID anywhere. So the machine that builds a
// pack notes its source beside the store, for a later ship by CID.

// builtSource is the stored form of that note.
type builtSource struct {
	Image string `json:"image,omitempty"`
	Dir   string `json:"dir,omitempty"`
	File  string `json:"file,omitempty"`
	Name  string `json:"name,omitempty"`
}

const (
	sourcesDir = "sources"
	maxSources = 256
)

// NoteSource remembers from what a pack in the store at storeDir was built. A pack that the request has named needs no
// origin, because the owner has said which app it is.
func NoteSource(storeDir string, pack cid.Cid, build packer.Request) error {
	note := builtSource{Image: packer.RepositoryOf(build)}
	if folder, isFolder := packer.FindFolder(build); isFolder {
		note = builtSource{Dir: folder.Dir, File: folder.File, Name: folder.Name}
	}
	if build.Name != "" || note == (builtSource{}) {
		return nil
	}
	dir := filepath.Join(storeDir, sourcesDir)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := jsonfile.Write(filepath.Join(dir, pack.String()), note); err != nil {
		return err
	}
	return dropOldSources(dir)
}

func dropOldSources(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) <= maxSources {
		return err
	}
	var notes []fs.FileInfo
	for _, e := range entries {
		if info, err := e.Info(); err == nil { // else another form has just dropped it
			notes = append(notes, info)
		}
	}
	slices.SortFunc(notes, func(a, b fs.FileInfo) int { return b.ModTime().Compare(a.ModTime()) })
	for _, old := range notes[min(maxSources, len(notes)):] {
		if err := os.Remove(filepath.Join(dir, old.Name())); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// recallOrigin returns nil for a pack that was built elsewhere, or whose folder is gone.
func recallOrigin(ctx context.Context, c *client.Client, pack cid.Cid) (*origin, error) {
	var note builtSource
	file := filepath.Join(c.Config().Store.Dir, sourcesDir, pack.String())
	if err := jsonfile.Read(file, &note); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, usererr.Errorf(api.ExitFailed, "cannot read the source of the pack: %w", err).Hint("build the pack again, or delete %s", file)
	}
	if note.Image != "" {
		return &origin{Image: note.Image}, nil
	}
	if _, err := os.Stat(note.File); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return readFolderOrigin(ctx, c, packer.Folder{Dir: note.Dir, File: note.File, Name: note.Name})
}
