package appdata

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/pages/planned"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// BroughtBack names the app that a restore has filled.
type BroughtBack struct {
	Name string `json:"name"`
}

func planDeleted(ctx context.Context, c *client.Client, r Request) (*restore.Plan, error) {
	ref, err := client.ParseRef(r.App)
	if err != nil {
		return nil, err
	}
	return restore.PlanDeleted(ctx, c, ref, restore.Target{Command: phrase.CommandLine("form", "restore", "--deleted", r.App)})
}

// restoreDeleted is form restore --deleted.
func restoreDeleted(ctx context.Context, c *client.Client, r Request) (BroughtBack, error) {
	p, err := planDeleted(ctx, c, r)
	if err != nil {
		return BroughtBack{}, err
	}
	done, err := restore.Apply(ctx, c, p)
	return BroughtBack{done.Instance.Name}, err
}

// FileRestore is form restore FILE.
type FileRestore struct {
	File string `json:"file"` // relative to the console's folder
	Name string `json:"name"` // NAME or NAME/N; "" means the backup's
	// Replaces is the ID of the app whose data the user has agreed to replace, or "" to make a new app.
	Replaces string       `json:"replaces"`
	Scope    string       `json:"scope"`  // as in RestoreChoice
	Agreed   RestoreTerms `json:"agreed"` // with Replaces: those of the plan that the user has seen
}

func (f folder) planFileRestore(ctx context.Context, c *client.Client, r FileRestore) (shown RestorePlan, err error) {
	shown.Plan, err = planned.Collect(ctx, func(ctx context.Context) error {
		return f.withRestorePlan(ctx, c, r, func(p *restore.Plan) error {
			shown.Terms = termsOf(p)
			p.DescribeReplacement(ctx)
			return nil
		})
	})
	return shown, err
}

func (f folder) planNewApp(ctx context.Context, c *client.Client, r FileRestore) error {
	return f.withRestorePlan(ctx, c, r, func(p *restore.Plan) error {
		p.Describe(ctx, c)
		return nil
	})
}

func (f folder) restoreFile(ctx context.Context, c *client.Client, r FileRestore) (filled BroughtBack, err error) {
	err = f.withRestorePlan(ctx, c, r, func(p *restore.Plan) error {
		if r.Replaces != "" && termsOf(p) != r.Agreed {
			return usererr.Errorf(api.ExitFailed, "%s or %s has changed since this restore was planned; nothing was changed", p.Name, r.File).
				Hint("open the restore again, and read its new plan")
		}
		done, err := restore.Apply(ctx, c, p)
		filled.Name = done.Instance.Name
		if done.Instance.ID != "" {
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
