package verify

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/u-root/u-root/pkg/cpio"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/chain"
	"github.com/formthefog/formation/fogvm/build/base"
	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/fogvm/confidential/ovmf"
	"github.com/formthefog/formation/fogvm/confidential/ovmf/ovmftest"
	"github.com/formthefog/formation/fogvm/confidential/verity"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// smallFirmware has only the volumes and tables of OVMF.
func smallFirmware(isHardened bool) []byte {
	words := func(values ...uint32) []byte { return imagetest.Must(binary.Append(nil, binary.LittleEndian, values)) }
	entry := func(guid string, data ...[]byte) []byte {
		body := slices.Concat(data...)
		return append(binary.LittleEndian.AppendUint16(body, uint16(len(body)+18)), imagetest.Must(hex.DecodeString(guid))...)
	}
	footer := entry("de82b596b21ff745baeaa366c55a082d", entry("666588dc4a989847a75e5585a7bf67cc", words(4096)),
		entry("de71f7007e1acb4f890e68c77e2fb44e", words(0x80b004)), entry("1f3755723b3a044b927b1da6efa8d454", words(0x810c00, 1024)))
	image := make([]byte, 4096)
	copy(image, append([]byte("ASEV"), words(28, 1, 1, 0x810000, 4096, 0x10)...))
	copy(image[len(image)-32-len(footer):], footer)
	image = append(ovmftest.Stock(), image...)
	if isHardened {
		return imagetest.Must(ovmf.Harden(image))
	}
	return image
}

func archiveOf(t *testing.T, records ...cpio.Record) []byte {
	var out bytes.Buffer
	w := cpio.Newc.Writer(&out)
	for i, r := range append(records, cpio.TrailerRecord) {
		if i < len(records) {
			r = cpio.MakeReproducible(r)
			r.Ino = uint64(i + 1)
		}
		if err := w.WriteRecord(r); err != nil {
			t.Fatal(err)
		}
	}
	return out.Bytes()
}

func TestARuntimeCountsOnlyIfItsFilesAreKnown(t *testing.T) {
	initramfs := func(agent string, more ...cpio.Record) []byte {
		return append(archiveOf(t, cpio.Directory("dev", 0o755), cpio.Directory("proc", 0o755), cpio.Directory("sys", 0o755),
			cpio.CharDev("dev/console", 0o600, 5, 1), cpio.CharDev("dev/null", 0o666, 1, 3), cpio.StaticFile("init", agent, 0o755)),
			archiveOf(t, append([]cpio.Record{cpio.Directory("lib", 0o755), cpio.Directory("lib/modules", 0o755), cpio.StaticFile("lib/modules/load", "", 0o644)}, more...)...)...)
	}
	hashOf := func(text string) []byte { sum := sha256.Sum256([]byte(text)); return sum[:] }
	evil := cpio.StaticFile("init", "evil", 0o755)
	for name, tc := range map[string]struct {
		initramfs []byte
		change    func(*rootnode.Base, *rootnode.Entry)
		verdict   chain.Verdict
		text      string
	}{
		"honest":               {initramfs("agent"), nil, chain.OK, "equals"},
		"an unknown agent":     {initramfs("evil"), func(b *rootnode.Base, _ *rootnode.Entry) { b.Runtime.Agent = hashOf("evil") }, chain.Unchecked, "differs"},
		"another command line": {initramfs("agent"), func(b *rootnode.Base, _ *rootnode.Entry) { b.Runtime.CommandLine += " rdinit=/bin/sh" }, chain.Unchecked, "command line"},
		"an unknown kernel": {initramfs("agent"), func(b *rootnode.Base, _ *rootnode.Entry) {
			b.Kernel, b.Kernel.Kind, b.Kernel.Format = b.Initrd, "kernel", "vmlinuz"
		}, chain.Unchecked, "--base"},
		"unknown modules":  {initramfs("agent"), func(b *rootnode.Base, _ *rootnode.Entry) { b.Modules, b.Modules.Kind = b.Rootfs, "modules" }, chain.Unchecked, "--base"},
		"a false agent":    {initramfs("evil"), nil, chain.Failed, "initramfs"},
		"a second init":    {initramfs("agent", evil), nil, chain.Failed, "initramfs"},
		"a third archive":  {append(initramfs("agent"), archiveOf(t, evil)...), nil, chain.Failed, "initramfs"},
		"a false firmware": {initramfs("agent"), func(b *rootnode.Base, _ *rootnode.Entry) { b.Runtime.Firmware.Digest[0]++ }, chain.Failed, "another firmware"},
		"a false system":   {initramfs("agent"), func(b *rootnode.Base, _ *rootnode.Entry) { b.Rootfs.Verity = hashOf("evil") }, chain.Failed, "dm-verity"},
		"a false layer":    {initramfs("agent"), func(_ *rootnode.Base, layer *rootnode.Entry) { layer.Verity = hashOf("evil") }, chain.Failed, "dm-verity"},
		"a stock firmware": {initramfs("agent"), nil, chain.Failed, "not measured"},
	} {
		t.Run(name, func(t *testing.T) {
			dir, key := t.TempDir(), custodytest.PrivateKey("owner")
			s := imagetest.Must(store.Open(store.Config{Dir: filepath.Join(dir, "store")}))
			defer s.Close()
			write := func(name string, data []byte) string {
				if err := os.WriteFile(filepath.Join(dir, name), data, 0o600); err != nil {
					t.Fatal(err)
				}
				return filepath.Join(dir, name)
			}
			image := func(kind, format string, data []byte) rootnode.Entry {
				return imagetest.Must(s.AddImage(t.Context(), write(kind, data), kind, format))
			}
			layer := func(kind string) rootnode.Entry {
				data := bytes.Repeat([]byte(kind), 4096)
				e := image(kind, "squashfs", data)
				e.Verity = imagetest.Must(verity.Root(write("copy", data)))
				return e
			}
			firmware := smallFirmware(name != "a stock firmware")
			top, b := layer("layer"), rootnode.Base{
				Name: "test:1", Firmware: image("firmware", "raw", firmware), Kernel: image("kernel", "vmlinuz", []byte("kernel")),
				Initrd: image("initrd", "cpio", tc.initramfs), Modules: layer("modules"), Rootfs: layer("rootfs"),
				Runtime: &rootnode.Runtime{CommandLine: base.OwnCommandLine(), Agent: hashOf("agent"), Firmware: rootnode.FirmwareSummary(imagetest.Must(attest.ParseFirmware(firmware)))},
			}
			own := &client.Store{Dir: filepath.Join(dir, "own")}
			if err := own.Use(t.Context(), func(to *store.Store) error {
				var car bytes.Buffer
				id := imagetest.Must(s.PutBase(t.Context(), b, key))
				err := s.Export(t.Context(), id, &car)
				return errors.Join(err, to.SetName(b.Name, imagetest.Must(to.Import(t.Context(), &car)), nil))
			}); err != nil {
				t.Fatal(err)
			}
			if tc.change != nil {
				tc.change(&b, &top)
			}
			root := rootnode.Root{Name: "db", Base: imagetest.Must(s.PutBase(t.Context(), b, key)), Layers: []rootnode.Entry{top}}
			root.Run = rootnode.RunConfig{VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30, Entrypoint: []string{"/bin/true"}, Confidential: run.ConfidentialOn}
			var car bytes.Buffer
			if err := s.Export(t.Context(), imagetest.Must(s.PutPack(t.Context(), root, key)), &car); err != nil {
				t.Fatal(err)
			}
			check := func(v Verifier, verdict chain.Verdict, text string) {
				t.Helper()
				v.Agent = write("agent", []byte("agent"))
				done, err := v.Verify(t.Context(), Request{Target: write("db.car", car.Bytes())})
				if err != nil || !hasLink(done.Report, chain.KindRuntime, verdict, text) {
					t.Errorf("%+v, %v", done.Report, err)
				}
			}
			check(Verifier{Store: own}, tc.verdict, tc.text)
			if tc.verdict == chain.OK {
				check(Verifier{}, chain.Unchecked, "form base build --confidential")
				check(Verifier{Base: root.Base.String()}, chain.OK, "a base that you trust")
				check(Verifier{Store: own, Base: b.Name}, chain.OK, "a base that you trust")
			}
		})
	}
}
