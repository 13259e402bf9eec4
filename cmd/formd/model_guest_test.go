package main_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/seed"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/run"
)

// fakeGuest plays the agent and the app of a ready VM.
type fakeGuest struct {
	vmspec.VM
	node *node
}

// volume is stored as JSON at the start of the dataDisk.
type volume struct {
	Rows    numbers            `json:"-"` // those that the app sees
	Folders map[string]numbers // all rows, by rowsFolder
	Files   map[string][]byte  // by path
}

const volumeBytes = 16 << 10

// dataDisk returns the disk with the rows. An app does not use the volume that a flag has added.
func (g fakeGuest) dataDisk() string {
	if !slices.ContainsFunc(g.Guest.Volumes, func(v run.Volume) bool { return v.Path != addedVolume }) {
		return "root"
	}
	return "volumes"
}

// rowsFolder returns the folder of the volume disk that the shop sees at rowsPath. Other apps have only one.
func (g fakeGuest) rowsFolder() string {
	if view, found := lists.Find(g.Guest.Data.Views, func(v run.View) bool { return v.Path == rowsPath }); found {
		return view.OnDisk()
	}
	return run.Volume{Path: rowsPath}.Folder()
}

// listGuests returns the guests by the IDs of their instances.
func (s *swarm) listGuests() map[string][]fakeGuest {
	all := map[string][]fakeGuest{}
	for _, n := range s.nodes {
		for _, vm := range n.vms.Ready() {
			all[vm.Guest.Instance] = append(all[vm.Guest.Instance], fakeGuest{vm, n})
		}
	}
	return all
}

// writeRow lets each app write a row.
func (s *swarm) writeRow(row int) error {
	for _, list := range s.listGuests() {
		if g := list[0]; g.Guest.Project != proxyProject {
			if err := g.writeRow(row); err != nil {
				return err
			}
		}
	}
	return nil
}

func (g fakeGuest) writeRow(row int) error {
	v, err := g.readVolume()
	if err != nil {
		return err
	}
	v.Folders[g.rowsFolder()] |= 1 << row
	text, err := json.Marshal(v)
	if err == nil {
		err = g.node.vms.WriteDisk(g.ID, g.dataDisk(), 0, append(text, 0))
	}
	if err != nil {
		return fmt.Errorf("%s cannot write: %w", g.Guest.Hostname, err)
	}
	return nil
}

func (g fakeGuest) describe(f facts) error {
	variables, err := guestwire.BundledVariables(g.Secrets)
	if err != nil {
		return err
	}
	values := map[string]string{}
	for _, v := range g.Guest.Env {
		values[v.Key] = v.Value
	}
	for _, v := range variables {
		name, value, _ := strings.Cut(v, "=")
		values[name] = value
	}
	for _, s := range g.Secrets {
		values[s.Name] = string(s.Value)
	}
	f.set("guest's variable", values["MODE"])
	f.set("guest's secret", values["TOKEN"])
	if values[sitepass.SecretName] != "" {
		return errors.New("its guest has the hash of the site's password")
	}
	var egress numbers
	for n := range maxNumber + 1 {
		if g.Fence.Egress != fence.Any && g.Fence.Egress.AllowsName(fileDomain(n)) {
			egress |= 1 << n
		}
	}
	f.set("guest's sleep", max(int(g.Sleep.After.Seconds())-9, 0))
	f.set("guest's egress", egress)
	f.set("guest is isolated", g.Fence.Isolated)
	if g.Guest.Project == proxyProject {
		return nil
	}
	version, err := g.readVersion()
	if err != nil {
		return err
	}
	kernel, err := os.ReadFile(g.Kernel)
	if err != nil {
		return err
	}
	f.set("guest's kernel", number(string(kernel)))
	f.set("guest's files", string(version))
	f.set("guest borrows memory", g.BorrowedBytes > 0)
	f.set("guest has volumes", g.VolumeBytes > 0)
	f.set("guest gives up its index", slices.Contains(g.Guest.Ephemeral, indexFile))
	v, err := g.readVolume()
	var uploads numbers
	for name := range v.Files {
		if n, ok := strings.CutPrefix(path.Base(name), "photo"); ok {
			uploads |= 1 << number(n)
		}
	}
	f.set("guest's rows", v.Rows)
	f.set("guest's uploads", uploads)
	return err
}

// readVersion reads the number in the pack's files. See addLayer.
func (g fakeGuest) readVersion() ([]byte, error) {
	if layer, err := os.ReadFile(g.Lowers[0]); err != nil || number(string(layer)) != 0 {
		return layer, err
	}
	root, err := g.extractFiles()
	if err != nil {
		return nil, err
	}
	files, err := readFiles(root)
	for name, content := range files {
		if path.Base(name) == "version" {
			return content, err
		}
	}
	return nil, err
}

// extractFiles returns a folder with the local files that form up has put into the pack.
func (g fakeGuest) extractFiles() (string, error) {
	dir := filepath.Join(os.TempDir(), "files-"+g.Pack)
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	return dir, squashfs.Extract(context.Background(), g.Lowers[0], dir)
}

// readVolume returns the volume after the agent's own code has merged the checkout's files into it.
func (g fakeGuest) readVolume() (v volume, err error) {
	v.Folders = map[string]numbers{}
	raw, err := g.node.vms.ReadDisk(g.ID, g.dataDisk(), 0, volumeBytes)
	if text, _, _ := bytes.Cut(raw, []byte{0}); err == nil && len(text) > 0 {
		err = json.Unmarshal(text, &v)
	}
	v.Rows = v.Folders[g.rowsFolder()]
	if err != nil || len(g.Guest.Data.Seeds) == 0 {
		return v, err
	}
	m := seed.Merger{Release: filepath.Base(g.Lowers[0]), UID: os.Getuid(), GID: os.Getgid(), Sync: func() error { return nil }, Log: slog.New(slog.DiscardHandler)}
	if m.Root, err = g.extractFiles(); err != nil {
		return v, err
	}
	if m.Volumes, err = os.MkdirTemp("", "volumes-"); err != nil {
		return v, err
	}
	uploads := g.Guest.Data.Seeds[0]
	if err := errors.Join(writeFiles(m.Volumes, v.Files), os.MkdirAll(filepath.Join(m.Volumes, uploads.OnDisk()), 0o755)); err != nil {
		return v, err
	}
	if _, err := m.Merge(uploads); err != nil {
		return v, err
	}
	v.Files, err = readFiles(m.Volumes)
	return v, err
}

func readFiles(dir string) (map[string][]byte, error) {
	files := map[string][]byte{}
	return files, fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error {
		if err == nil && e.Type().IsRegular() {
			files[name], err = os.ReadFile(filepath.Join(dir, name))
		}
		return err
	})
}

func writeFiles[T string | []byte](dir string, files map[string]T) error {
	for name, content := range files {
		name = filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(content), 0o644)); err != nil {
			return err
		}
	}
	return nil
}
