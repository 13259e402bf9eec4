package appdata

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/restore"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/phrase"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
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
	done, err := restore.Deleted(ctx, c, ref, restore.Target{Command: phrase.CommandLine("form", "restore", "--deleted", r.App)})
	return BroughtBack{done.Instance.Name}, err
}

// FileRestore is form restore FILE.
type FileRestore struct {
	File string `json:"file"` // relative to the console's folder
	Name string `json:"name"` // NAME or NAME/N; "" means the backup's
	// Replaces is the ID of the app whose data the user has agreed to replace, or "" to make a new app.
	Replaces string   `json:"replaces"`
	Scope    string   `json:"scope"`  // as in RestoreChoice
	Agreed   FilePlan `json:"agreed"` // with Replaces: the plan that the user has seen
}

// FilePlan says whose data a file has, and what its restore replaces.
type FilePlan struct {
	RestorePlan
	Source   string    `json:"source"` // the name of the app that was backed up
	Made     time.Time `json:"made"`
	Warnings []string  `json:"warnings"`
}

func describeFilePlan(p *restore.Plan) FilePlan {
	return FilePlan{describeRestore(p.ReplacesDisk, p.ChangesPack, p.LeftOut), p.Source.Name, p.Source.Made, []string{}}
}

func (f folder) planFileRestore(ctx context.Context, c *client.Client, r FileRestore) (shown FilePlan, err error) {
	var warnings []string
	ctx = progress.WithObserver(ctx, func(e progress.Event) {
		if e.Type == progress.TypeWarning {
			warnings = append(warnings, e.Text)
		}
	})
	err = f.withRestorePlan(ctx, c, r, func(p *restore.Plan) error {
		shown = describeFilePlan(p)
		return nil
	})
	shown.Warnings = lists.OrEmpty(warnings)
	return shown, err
}

func (f folder) restoreFile(ctx context.Context, c *client.Client, r FileRestore) (filled BroughtBack, err error) {
	err = f.withRestorePlan(ctx, c, r, func(p *restore.Plan) error {
		now := describeFilePlan(p)
		if r.Replaces != "" && (now.RestorePlan != r.Agreed.RestorePlan || now.Source != r.Agreed.Source || !now.Made.Equal(r.Agreed.Made)) {
			return usererr.Errorf(api.ExitFailed, "%s or %s has changed since this restore was planned; nothing was changed", p.Name, r.File).
				Hint("open the restore again, and read its new plan")
		}
		done, err := restore.Apply(ctx, c, p)
		if filled.Name = done.Instance.Name; done.Instance.ID != "" {
			progress.Note(ctx, client.KindRestore, "%s has the data that %s had at %s", p.Name, p.Source.Name, phrase.Time(&done.Made))
		}
		return err
	})
	return filled, err
}

// withRestorePlan plans a restore, and keeps its file open while use runs.
func (f folder) withRestorePlan(ctx context.Context, c *client.Client, r FileRestore, use func(*restore.Plan) error) error {
	scope, err := RestoreChoice{Scope: r.Scope}.readScope()
	if err != nil {
		return err
	}
	file, err := f.openFile(r.File)
	if err != nil {
		return err
	}
	defer file.Close() // read-only
	key, err := c.Key()
	if err != nil {
		return err
	}
	b, err := restore.OpenBackup(file, r.File, key)
	if err != nil {
		return err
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
	p, err := restore.NewPlan(ctx, c, b, restore.Target{Name: r.Name, Scope: scope, New: r.Replaces == "", Command: phrase.CommandLine(words...)})
	switch {
	case err != nil:
		return err
	case r.Replaces != "" && p.Instance.ID != r.Replaces:
		return usererr.Errorf(api.ExitFailed, "%s is no longer the app that you were asked about; nothing was changed", p.Name).Hint("open its page again")
	}
	return use(p)
}

// openFile opens an ordinary file, and follows no link out of the folder.
func (f folder) openFile(name string) (*os.File, error) {
	refuse := func(why error) error {
		return usererr.Errorf(api.ExitUsage, "cannot read %.80q: %w", name, why).Hint("name a backup below %s, or use {form restore} in a terminal", f)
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
