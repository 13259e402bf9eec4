package main_test

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/owner/project/deploy"
	"github.com/formthefog/formation/fogvm/build/image"
)

// These verbs of the model give one name to two apps, or two names to one app.

// noteOrigin does what form ship does before it builds a folder. The twin is shipped from the folder of web.
func (f *form) noteOrigin(r *ship.Request) error {
	dir, files := filepath.Join(f.swarm.dir, f.kit, "work", f.app), map[string]string{"Dockerfile": "FROM scratch", "app.py": ""}
	if f.app == twin {
		dir, r.Name = filepath.Join(filepath.Dir(dir), web), twin
	} else if f.isNamesake {
		dir, files = filepath.Join(f.swarm.dir, f.kit, "hobby", f.app), map[string]string{"Dockerfile": "FROM scratch", "index.js": ""}
	}
	if err := writeFiles(dir, files); err != nil {
		return err
	}
	return ship.PrepareBuildOn(f.ctx, f.client, r, &packer.Request{Source: dir})
}

func (f *form) tryNamesake() error {
	f.isNamesake = true
	return requireRefusal(f.shipFiles(), "seems to be another app")
}

func (f *form) tryNamesakeProject() error {
	dir := filepath.Join(f.swarm.dir, f.kit, "hobby", f.project())
	if err := writeFiles(dir, map[string]string{"compose.yaml": "services: {app: {image: hobby}}", "index.js": ""}); err != nil {
		return err
	}
	project, err := deploy.Load(f.ctx, compose.Options{Files: []string{filepath.Join(dir, "compose.yaml")}})
	if err != nil {
		return err
	}
	_, _, upErr := deploy.Up(f.ctx, f.client, deploy.UpRequest{Project: project, Pull: image.PullNever})
	_, downErr := deploy.PlanDown(f.ctx, f.client, deploy.DownRequest{Project: project, Volumes: true})
	return cmp.Or(requireRefusal(upErr, "seems to have another one"), requireRefusal(downErr, "seems to have another one"))
}

// shipNamesakeAndReturn lets the other app replace this one, which then needs --name too.
func (f *form) shipNamesakeAndReturn() error {
	f.isNamesake, f.memory = true, 512<<20 // so that the two packs differ
	if err := f.shipProgram("app", ship.Request{Name: f.app}); err != nil {
		return err
	}
	f.isNamesake, f.memory = false, 0
	if err := requireRefusal(f.shipFiles(), "seems to be another app"); err != nil {
		return fmt.Errorf("the first folder: %w", err)
	}
	return f.shipProgram("app", ship.Request{Name: f.app})
}

const renamedService = "site"

// renameService returns the name that the instance of the shop or the wiki has with renamedService.
func renameService(app string) string { return strings.TrimSuffix(app, "app") + renamedService }

func (f *form) renameServiceAndReturn() error {
	f.service = renamedService
	if err := f.up(); err != nil {
		return err
	}
	renamed, err := f.client.FindWhole(f.ctx, refOf(renameService(f.app)))
	if err != nil {
		return err
	} else if renamed.ID != f.instance.ID {
		return fmt.Errorf("%s has another instance, without the data of %s", renamed.Name, f.app)
	}
	f.service = ""
	return f.up()
}
