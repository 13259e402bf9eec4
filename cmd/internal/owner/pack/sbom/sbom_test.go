package sbom

import (
	"archive/tar"
	"bytes"
	"crypto/ed25519"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/internal/testing/golden"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

const (
	baseStatus = "Package: bash\nStatus: install ok installed\nVersion: 5\nArchitecture: amd64\n"
	appStatus  = "Package: libstdc++6\nStatus: install ok installed\nVersion: 1:12+b1\nArchitecture: amd64\nSource: gcc-12 (12)\nDescription: x\n Package: no\n\n" +
		"Package: removed\nStatus: deinstall ok config-files\nVersion: 1\n"
	apkText = "P:ssl_client\nV:1.36-r5\nA:x86_64\no:busybox\n\nP:musl\nV:1.2\nA:x86_64\no:musl\n"
)

// A layer is one entry, with its content.
type layer struct {
	tar.Header
	content string
}

func file(name, content string) layer {
	return layer{tar.Header{Name: name, Size: int64(len(content))}, content}
}

// describe returns the bill of a pack with these layers, topmost first, on a base that has bash.
func describe(t *testing.T, cfg rootnode.RunConfig, service string, layers ...layer) (text string, names []string, err error) {
	if _, err := exec.LookPath("mksquashfs"); err != nil {
		t.Skip("SKIP: apt-get install squashfs-tools")
	}
	s, key := imagetest.Must(store.Open(store.Config{Dir: t.TempDir()})), ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	defer s.Close()
	add := func(l layer) rootnode.Entry {
		f := imagetest.Must(os.Create(filepath.Join(t.TempDir(), "layer")))
		defer f.Close()
		err := squashfs.Write(f, 0, func(w io.Writer) error {
			tw := tar.NewWriter(w)
			if err := tw.WriteHeader(&l.Header); err != nil {
				return err
			}
			imagetest.Must(io.WriteString(tw, l.content))
			return tw.Close()
		})
		if err != nil {
			t.Fatal(err)
		}
		return imagetest.Must(s.AddImage(t.Context(), f.Name(), "layer", "squashfs"))
	}
	kernel := add(file("kernel", ""))
	base := rootnode.Base{Name: "test", Kernel: kernel, KernelVersion: "6.1", Rootfs: add(file(dpkgStatus, baseStatus)), Packages: []string{"declared 1"}}
	root := rootnode.Root{Name: "web", Base: imagetest.Must(s.PutBase(t.Context(), base, key)), Run: cfg}
	for _, l := range layers {
		root.Layers = append(root.Layers, add(l))
	}
	id := imagetest.Must(s.PutPack(t.Context(), root, key))
	bom, err := Describe(t.Context(), s, id, service)
	if err != nil {
		return "", nil, err
	}
	for _, c := range (*bom.Components)[1:] {
		names = append(names, c.Name)
	}
	var out bytes.Buffer
	err = Write(&out, bom)
	// These depend on the version of mksquashfs.
	return strings.NewReplacer(id.String(), "PACK", root.Base.String(), "BASE", fmt.Sprintf("%x", []byte(kernel.SHA256)), "KERNEL").Replace(out.String()), names, err
}

func TestBillIsCycloneDX(t *testing.T) {
	text, _, err := describe(t, rootnode.RunConfig{}, "", file(usrRelease, "ID=debian\nVERSION_ID=\"12\"\n"), file(dpkgStatus, appStatus))
	if err != nil {
		t.Fatal(err)
	}
	golden.Check(t, "testdata/bill.json", text)
}

func TestLayersStackAsInTheGuest(t *testing.T) {
	image := rootnode.RunConfig{Image: "alpine"}
	opaque := map[string]string{squashfs.XattrPrefix + "trusted.overlay.opaque": "y"}
	for name, c := range map[string]struct {
		cfg    rootnode.RunConfig
		layers []layer
		want   []string
	}{
		"the base shows through":    {layers: []layer{file("var/lib/other", "")}, want: []string{"bash"}},
		"the topmost wins":          {layers: []layer{file(dpkgStatus, appStatus), file(dpkgStatus, baseStatus)}, want: []string{"libstdc++6"}},
		"a whiteout hides":          {layers: []layer{{Name: "var/lib/dpkg", Typeflag: tar.TypeChar}}},
		"an opaque folder hides":    {layers: []layer{{Name: "var/lib/", Typeflag: tar.TypeDir, PAXRecords: opaque}}},
		"an image ignores the base": {image, []layer{file(apkDatabase, apkText)}, []string{"musl", "ssl_client"}},
	} {
		if _, got, err := describe(t, c.cfg, "", c.layers...); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, %v; want %v", name, got, err, c.want)
		}
	}
}

func TestEachServiceOfASharedVMHasItsOwnBill(t *testing.T) {
	image := rootnode.RunConfig{Image: "any", Project: "shop"}
	shared := image
	shared.Services = []rootnode.Service{{Name: "php", Layers: []int{0}, Run: image}, {Name: "web", Layers: []int{1}, Run: image}}
	for service, want := range map[string]string{"": "musl ssl_client libstdc++6", "php": "libstdc++6", "web": "musl ssl_client", "db": ""} {
		_, got, err := describe(t, shared, service, file(dpkgStatus, appStatus), file(apkDatabase, apkText))
		if strings.Join(got, " ") != want || (err != nil) != (want == "") {
			t.Errorf("service %q: got %v, %v; want %s", service, got, err, want)
		}
	}
}

func TestHugeDatabaseIsRefused(t *testing.T) {
	if _, _, err := describe(t, rootnode.RunConfig{}, "", file(dpkgStatus, strings.Repeat("\x00", maxFile+1))); err == nil || !strings.Contains(err.Error(), "/var/lib/dpkg/status has") {
		t.Errorf("got %v", err)
	}
}

func FuzzDatabases(f *testing.F) {
	f.Add(appStatus)
	f.Add(apkText + "ID='alpine'\n")
	f.Fuzz(func(t *testing.T, text string) {
		for c := range eachComponent(map[string]string{dpkgStatus: text, apkDatabase: text, etcRelease: text}) {
			if c.Name == "" || len(c.Version) > maxValue || strings.ContainsAny(c.PackageURL, " #\n") || strings.Count(c.PackageURL, "@") > 1 {
				t.Errorf("got %+v", c)
			}
		}
	})
}
