package build

import (
	"archive/tar"
	"bytes"
	"errors"
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"

	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// noPackages is a PackageStore for builds that run no INSTALL.
type noPackages struct{}

func (noPackages) KeepPackages(rootnode.Digest, rootnode.Entry) error { return errors.ErrUnsupported }
func (noPackages) KeptPackages(rootnode.Digest) (rootnode.Entry, error) {
	return rootnode.Entry{}, store.ErrNotFound
}

// Running the step again would bring newer packages, and so replace the disks of an unchanged app.
func TestACachedInstallWithoutItsPackagesStaysUnlocked(t *testing.T) {
	p := newProject(t, map[string]string{"Formfile": "NAME a\nNOCOPY\nINSTALL tree\n"})
	old := p.mustBuild()
	p.opts.Packages = noPackages{}
	if res := p.mustBuild(); res.CID != old.CID || res.Lock != nil || !strings.Contains(strings.Join(res.Warnings, ""), "not locked") {
		t.Errorf("got %+v, want the same pack with a warning", res)
	}
}

func TestLocksAreNotPartOfTheContext(t *testing.T) {
	p := newProject(t, map[string]string{"Formfile": "NAME a\nCOPY . /app/\nRUN --mount=target=/src ls -R /src >/list\n", "sub/yarn.lock": ""})
	p.opts.Packages, p.opts.Formfile = noPackages{}, "prod"
	first := p.mustBuild()
	p.write(map[string]string{"prod.lock": "", "Formfile.lock": "", "sub/Formfile.worker.lock": ""})
	if second := p.mustBuild(); second.CID != first.CID || !strings.Contains(p.list(first.Layers[1]), "yarn.lock") {
		t.Errorf("got %s, then %s:\n%s", first.CID, second.CID, p.list(second.Layers[1]))
	}
}

// A new pack would replace the disk of the app that was backed up.
func TestBackupsAreNotPartOfTheContext(t *testing.T) {
	const backup, dockerfile = "age-encryption.org/v1\n-> ssh-ed25519 x", "FROM scratch\nCOPY . /app/\nCOPY named.backup /\n"
	p := newProject(t, map[string]string{"Formfile": "NAME a\nCOPY . /app/\nCOPY named.backup /\n", "seed.backup": "PGDMP", "named.backup": backup})
	pack, image := p.mustBuild(), p.mustBuildImage(dockerfile)
	p.write(map[string]string{"a-20260301-020000.backup": backup})
	if again := p.mustBuild(); again.CID != pack.CID {
		t.Errorf("a backup changed the pack of a Formfile from %s to %s", pack.CID, again.CID)
	}
	if again := p.mustBuildImage(dockerfile); !reflect.DeepEqual(again.Layers, image.Layers) {
		t.Errorf("a backup changed the layers of a Dockerfile from %v to %v", image.Layers, again.Layers)
	}
	if files := p.list(pack.Layers[0]) + p.list(pack.Layers[1]); !strings.Contains(files, "seed.backup") || strings.Count(files, "named.backup") != 1 {
		t.Errorf("want another program's dump, and a backup only where COPY names it:\n%s", files)
	}
}

func TestSourcesPointAtTheKeptPackages(t *testing.T) {
	for from, want := range map[string]string{
		"deb [signed-by=/k.gpg] https://me:secret@a.org:81/d b main": "deb [signed-by=/k.gpg] KEPT/a.org:81/d b main",
		"URIs:http://a.org/d http://b.org/d":                         "URIs:KEPT/a.org/d KEPT/b.org/d",
		"deb tor+http://a.org/d b main":                              "deb tor+http://a.org/d b main",
	} {
		if got := webURL.ReplaceAllString(from, "${1}KEPT/"); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func FuzzDownloads(f *testing.F) {
	f.Add("Reading...\n'http://a/g%2b%2b_1_all.deb' g++_4%3a1_all.deb 1 SHA256:" + strings.Repeat("ab", 32) + "\n")
	f.Fuzz(func(t *testing.T, text string) {
		debs, _ := parseDownloads(text) // none after an error
		for _, d := range debs {
			if strings.Contains(d.file, "/") || len(strings.Fields(d.String())) != 4 {
				t.Errorf("accepted %+v", d)
			}
		}
	})
}

func FuzzKept(f *testing.F) {
	for _, h := range []*tar.Header{{Name: "a.org/pool/a.deb"}, {Name: "../out"}, {Name: "link", Typeflag: tar.TypeSymlink, Linkname: ".."}} {
		var b bytes.Buffer
		w := tar.NewWriter(&b)
		must(f, errors.Join(w.WriteHeader(h), w.Close()))
		f.Add(b.Bytes())
	}
	z, err := zstd.NewWriter(nil)
	must(f, err)
	f.Fuzz(func(t *testing.T, archive []byte) {
		dir := t.TempDir()
		must(t, os.Mkdir(dir+"/in", 0o755))
		_ = extractKept(bytes.NewReader(z.EncodeAll(archive, nil)), dir+"/in") // most inputs are damaged
		if list, err := os.ReadDir(dir); err != nil || len(list) != 1 {
			t.Errorf("files outside the folder: %v, %v", list, err)
		}
	})
}
