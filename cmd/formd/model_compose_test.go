package main_test

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/owner/project/deploy"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/store"
)

// These verbs of the model are form up and form down.

func (f *form) project() string { return strings.TrimSuffix(f.app, "-app") }

const rowsPath = "/rows"

const shopMounts = `- {type: bind, source: ./uploads, target: /uploads, x-formation: {size: 1G}}
      - %[1]s:` + rowsPath

const shopVolumes = "volumes: {%s: {x-formation: {size: 1G}}}\n"

const appFile = `name: %[4]s
services:
  %[6]s:
    image: IMAGE
    entrypoint: ["%[1]s"]
    ports: ["80"]
    environment: {MODE: "%[2]d", TOKEN: "${TOKEN}"}
    volumes:
      - ./code:/code:ro
      %[5]s
    x-formation:
      disk: 1G
      domain: [%[3]s]
      jobs: {file: {schedule: "@yearly", command: [echo, "number %[2]d"]}}
`

func (f *form) up() error {
	return f.upApp("app", fileDomain(f.n), map[string]string{".env": "TOKEN=" + f.value(), "uploads/photo" + f.value(): f.value()}, cmp.Or(f.service, "app"))
}

func (f *form) upWithSpareVolume() error {
	f.rowsVolume = "spare"
	return f.up()
}

func (f *form) previewUp() error {
	f.isDryRun = true
	return f.up()
}

func (f *form) upBroken() error {
	return f.upApp("false", "", map[string]string{".env": "TOKEN=" + f.value()}, "app")
}

func (f *form) upFresh() error { return f.upApp("app", fileDomain(f.n), map[string]string{}) }

func (f *form) downAndUpFresh() error {
	if f.kit == ci { // it may stop the app, and could not start it with another secret
		return f.upFresh()
	}
	p, err := deploy.PlanDown(f.ctx, f.client, deploy.DownRequest{Project: &compose.Project{Name: f.project(), DockerName: f.project()}, All: true})
	if err == nil {
		err = p.Apply(f.ctx)
	}
	if err == nil {
		err = p.Wait(f.ctx)
	}
	if err != nil {
		return err
	}
	return f.upFresh()
}

// upApp adds the files of the repository to those that git ignores.
func (f *form) upApp(program, host string, files map[string]string, public ...string) error {
	files["code/version"], files["uploads/.gitkeep"], files[".gitignore"] = f.value(), "", ".env\nphoto*\n"
	var mounts, volumes string
	name := cmp.Or(f.rowsVolume, "rows")
	if !declaresNothing(f.app) {
		mounts, volumes = fmt.Sprintf(shopMounts, name), fmt.Sprintf(shopVolumes, name)
	}
	return f.upProject(fmt.Sprintf(appFile, program, f.n, host, f.project(), mounts, cmp.Or(f.service, "app"))+volumes, files, public)
}

const proxyProject, renamedProxy = "notes", "notes-gate"

const notesFile = `name: notes
services:
  db: {image: IMAGE, volumes: ["rows:/data"], x-formation: {disk: 1G}}
  tool: {image: IMAGE, volumes: ["rows:/data"], profiles: [tools], x-formation: {disk: 1G}}
  %s: {image: IMAGE, volumes: [%s], ports: ["80"], x-formation: {disk: 1G, public: true}}
volumes:
  rows: {x-formation: {size: 1G}}
`

func (f *form) upAlone() error   { return f.upProject(fmt.Sprintf(notesFile, "proxy", ""), nil, nil) }
func (f *form) upRenamed() error { return f.upProject(fmt.Sprintf(notesFile, "gate", ""), nil, nil) }
func (f *form) upShared() error {
	return f.upProject(fmt.Sprintf(notesFile, "proxy", `"rows:/data"`), nil, nil)
}

func (f *form) upWithTool() error {
	f.profiles = []string{"tools"}
	return f.upAlone()
}

// upProject runs form up --remove-orphans in a new checkout.
func (f *form) upProject(file string, files map[string]string, public []string) error {
	name, err := os.ReadFile(filepath.Join(f.swarm.downloads, "image"))
	if err != nil {
		return err
	}
	dir := filepath.Join(f.swarm.dir, f.kit, "checkout"+f.value())
	cloned, err := readFiles(filepath.Join(f.swarm.downloads, "repository"))
	cloned["compose.yaml"] = []byte(strings.ReplaceAll(file, "IMAGE", strconv.Quote(string(name))))
	if err := errors.Join(err, writeFiles(dir, cloned), writeFiles(dir, files)); err != nil {
		return err
	}
	project, err := deploy.Load(f.ctx, compose.Options{Files: []string{filepath.Join(dir, "compose.yaml")}, Public: public, Profiles: f.profiles})
	if err != nil {
		return err
	}
	return f.client.WithStore(f.ctx, func(*store.Store) error {
		r := deploy.UpRequest{Project: project, Pull: image.PullNever, RemoveOrphans: true}
		if f.isDryRun {
			_, err = deploy.Preview(f.ctx, f.client, r)
		} else {
			_, _, err = deploy.Up(f.ctx, f.client, r)
		}
		return err
	})
}

// tool is the service behind a profile. A fake VM runs no program, so the model follows the orders that guests get.
type tool struct {
	isOrdered atomic.Bool     // by the last command
	runs      map[string]bool // by the VM and the ID of the order
}

// checkToolRuns fails if a guest would run the tool, although the last command has not asked for that.
func (s *swarm) checkToolRuns() error {
	isActive := false
	for _, guests := range s.listGuests() {
		for _, service := range guests[0].Guest.Services {
			if service.Name != "tool" || service.Stopped {
				continue
			}
			run := guests[0].ID + " " + service.Config.RunOnce
			if service.Config.RunOnce == "" || !s.tool.runs[run] && !s.tool.isOrdered.Load() {
				return fmt.Errorf("the tool runs without an order, as %q", run)
			}
			s.tool.runs[run], isActive = true, true
		}
	}
	if s.tool.isOrdered.Load() && !isActive {
		return errors.New("the tool does not run")
	}
	return nil
}
