//go:build e2e && linux

package servers

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// buildPackage returns a package with the real scripts and settings. Its programs are links to those under test.
func (l *lab) buildPackage(version string) string {
	source, err := filepath.Abs("../../../../../scripts/package")
	must(l.t, err)
	deb := l.path("formation_" + version + ".deb")
	l.sh(fmt.Sprintf(`cd "$(mktemp -d -p %q)" && chmod 755 .
		install -Dt DEBIAN %[2]q/{postinst,prerm,postrm}
		install -Dt usr/lib/formation %[2]q/apparmor.sh
		install -Dm 644 -t etc/formd %[2]q/formd.toml
		mkdir usr/bin && ln -s /opt/formation/{form,formd} usr/bin/
		echo /etc/formd/formd.toml >DEBIAN/conffiles
		printf 'Package: formation\nVersion: %[3]s\nArchitecture: amd64\nMaintainer: tests\nDescription: for tests\n' >DEBIAN/control
		dpkg-deb --build . %[4]q`, l.dir, source, version, deb))
	return deb
}

// buildPacks writes a tiny base beside the packages, where form looks for it, and three packs for the fake VM
// driver: db.car with a volume, site.car with a public port, and web.car with neither.
func (l *lab) buildPacks() {
	t, ctx := l.t, l.t.Context()
	s, err := store.Open(store.Config{Dir: l.path("store")})
	must(t, err)
	defer func() { must(t, s.Close()) }()
	image := func(kind, format string) rootnode.Entry {
		must(t, os.WriteFile(l.path(kind), bytes.Repeat([]byte(kind), 1000), 0o600))
		e, err := s.AddImage(ctx, l.path(kind), kind, format)
		must(t, err)
		return e
	}
	export := func(name string, id cid.Cid) {
		f, err := os.Create(l.path(name))
		must(t, err)
		must(t, errors.Join(s.Export(ctx, id, f), f.Close()))
	}
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	base, err := s.PutBase(ctx, rootnode.Base{
		Name: "debian:12", Kernel: image("kernel", "vmlinuz"), Initrd: image("initrd", "cpio"), Modules: image("modules", "squashfs"), Rootfs: image("rootfs", "squashfs"),
	}, key)
	must(t, err)
	export("base-debian12-amd64.car", base)
	for name, volumes := range map[string][]run.Volume{"db": {{Path: "/data", Bytes: 1 << 30}}, "web": nil, "site": nil} {
		root := rootnode.Root{Name: name, Base: base, Layers: []rootnode.Entry{image("layer", "squashfs")}}
		root.Run.VCPU, root.Run.MemoryBytes, root.Run.DiskBytes, root.Run.Entrypoint, root.Run.Volumes = 1, 128<<20, 1<<30, []string{"/bin/true"}, volumes
		if name == "site" {
			root.Run.Expose = []rootnode.Port{{Port: 80, Proto: "tcp", Public: true}}
		}
		pack, err := s.PutPack(ctx, root, key)
		must(t, err)
		export(name+".car", pack)
	}
}

// newStockedLab has the packs, and returns the arguments of form node add for version 1 of the package.
func newStockedLab(t *testing.T) (l *lab, add func(target string, more ...string) []string) {
	l = newLab(t)
	l.buildPacks()
	deb := l.buildPackage("1")
	return l, func(target string, more ...string) []string {
		return append([]string{"node", "add", target, "--package", deb, "--sudo-password-file", l.path("password"),
			"--set", "vm-driver=fake", "--set", "ingress-acme=internal", "--set", "no-portmap=true", "--set", "no-mdns=true", "--set", "memory=4G"}, more...)
	}
}

func (u user) ship(pack string, more ...string) {
	u.t.Helper()
	id := u.must("pack", "import", u.path(pack+".car"))
	u.must(append([]string{"ship", id, "--replicas", "1", "--wait"}, more...)...)
}

type node struct {
	Key, Name, Live string
	Operators       []string
	Holds           []string
	Draining        bool
}

func (u user) nodeNames() (names []string) {
	u.t.Helper()
	for _, n := range decode[[]node](u, "node", "ls") {
		names = append(names, n.Name)
	}
	slices.Sort(names)
	return names
}

func (u user) key() string {
	u.t.Helper()
	return decode[struct {
		ID string `json:"peer_id"`
	}](u, "key", "show").ID
}

// awaitCopies waits until an instance's first replica has this many copies in step.
func (u user) awaitCopies(name string, want int) {
	u.t.Helper()
	testwait.UntilNil(u.t, patience(u.t), "the copies of "+name, func() error {
		type instance struct {
			Name       string
			Protection []struct {
				InStep int `json:"standbys_in_step"`
			}
		}
		for _, i := range decode[[]instance](u, "ls") {
			if i.Name == name && len(i.Protection) > 0 && i.Protection[0].InStep == want {
				return nil
			}
		}
		return errors.New(u.must("ls"))
	})
}
