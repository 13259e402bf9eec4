package appdata

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/cmd/internal/usererr"
)

// BroughtBack names the app that a restore has filled.
type BroughtBack struct {
	Name string `json:"name"`
}

// restoreDeleted is form restore --deleted.
func restoreDeleted(ctx context.Context, c *client.Client, r Request) (BroughtBack, error) {
	ref, err := client.ParseRef(r.App)
	if err != nil {
		return BroughtBack{}, err
	}
	done, err := c.RestoreDeleted(ctx, ref, client.RestoreTarget{Command: phrase.CommandLine("form", "restore", "--deleted", r.App)})
	return BroughtBack{done.Instance.Name}, err
}

// FileRestore is form restore FILE.
type FileRestore struct {
	File string `json:"file"` // relative to the console's folder
	Name string `json:"name"` // NAME or NAME/N; "" means the backup's
	// Replaces is the ID of the app whose data the user has agreed to replace, or "" to make a new app.
	Replaces string `json:"replaces"`
	Scope    string `json:"scope"` // as in RestoreChoice
}

func (f folder) restoreFile(ctx context.Context, c *client.Client, r FileRestore) (none BroughtBack, _ error) {
	scope, err := RestoreChoice{Scope: r.Scope}.readScope()
	if err != nil {
		return none, err
	}
	file, err := f.openFile(r.File)
	if err != nil {
		return none, err
	}
	defer file.Close() // read-only
	key, err := c.Key()
	if err != nil {
		return none, err
	}
	b, err := client.OpenBackup(file, r.File, key)
	if err != nil {
		return none, err
	}
	words := []string{"form", "restore", r.File}
	if r.Name != "" && r.Name != b.Manifest.Name {
		words = append(words, "--name", r.Name)
	}
	if r.Replaces == "" {
		words = append(words, "--new")
	}
	if r.Scope != "" {
		words = append(words, "--"+r.Scope)
	}
	p, err := c.PlanRestore(ctx, b, client.RestoreTarget{Name: r.Name, Scope: scope, New: r.Replaces == "", Command: phrase.CommandLine(words...)})
	switch {
	case err != nil:
		return none, err
	case r.Replaces != "" && p.Instance.ID != r.Replaces:
		return none, usererr.Errorf(api.ExitFailed, "%s is no longer the app that you were asked about; nothing was changed", p.Name).Hint("open its page again")
	}
	done, err := c.ApplyRestore(ctx, p)
	if done.Instance.ID != "" {
		progress.Note(ctx, client.KindRestore, "%s has the data that %s had at %s", p.Name, b.Manifest.Name, phrase.Time(&done.Made))
	}
	return BroughtBack{done.Instance.Name}, err
}

// openFile opens an ordinary file, and follows no link out of the folder.
func (f folder) openFile(name string) (*os.File, error) {
	refuse := func(why error) error {
		return usererr.Errorf(api.ExitUsage, "cannot read %.80q: %w", name, why).Hint("name a backup below %s, or use form restore in a terminal", f)
	}
	if !filepath.IsLocal(name) {
		return nil, refuse(errors.New("it is not below the console's folder"))
	}
	root, err := os.OpenRoot(string(f))
	if err != nil {
		return nil, err
	}
	defer root.Close() // read-only
	if info, err := root.Stat(name); err != nil {
		return nil, refuse(errors.Unwrap(err))
	} else if !info.Mode().IsRegular() { // opening a pipe would wait for ever
		return nil, refuse(errors.New("it is not a file"))
	}
	return root.Open(name)
}
