package packer

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// addConfidentialBase gives the base of newPacker a sibling. Its root file system is another one.
func addConfidentialBase(t *testing.T, p *Packer) cid.Cid {
	file := filepath.Join(t.TempDir(), "image")
	must(t, os.WriteFile(file, make([]byte, 4096), 0o600))
	e := imagetest.Must(p.Store.AddImage(t.Context(), file, "rootfs", "raw"))
	e.Verity = imagetest.Must(computeVerity(t.Context(), p.Store, e))
	b := rootnode.Base{
		Name: "test:1-confidential", Firmware: e, Kernel: e, Initrd: e, Modules: e, Rootfs: e,
		Runtime: &rootnode.Runtime{CommandLine: "quiet", Agent: make([]byte, 32), Firmware: rootnode.FirmwareSummary{Digest: make([]byte, 48)}},
	}
	id := imagetest.Must(p.Store.PutBase(t.Context(), b, imagetest.Must(p.Key())))
	must(t, p.Store.SetName(b.Name, id, nil))
	return id
}

func overridesOf(t *testing.T, label string) Overrides {
	var cfg rootnode.RunConfig
	setPackLabel(&cfg, FlagsLabel, label)
	o, err := RecordedOverrides(cfg)
	must(t, err)
	return o
}

func TestConfidentialPacksAreFinishedAndRebuilt(t *testing.T) {
	p := newBuilder(t, "web:1")
	base := addConfidentialBase(t, p)
	for name, c := range map[string]struct{ line, flags, want, recorded string }{
		"an image":               {"", "--memory 1G --confidential", run.ConfidentialOn, "--confidential --memory 1G"},
		"a Formfile":             {"CONFIDENTIAL", "", run.ConfidentialOn, ""},
		"a flag locks":           {"CONFIDENTIAL", "--confidential=locked", run.ConfidentialLocked, "--confidential=locked"},
		"a flag does not unlock": {"CONFIDENTIAL locked", "--confidential", run.ConfidentialLocked, ""},
	} {
		t.Run(name, func(t *testing.T) {
			source := "web:1"
			if c.line != "" {
				source = writeFiles(t, t.TempDir(), map[string]string{"Formfile": "NAME web\nFROM web:1\nCOPY a /a\n" + c.line, "a": "a"})
			}
			id, _ := buildPack(t, p, Request{Source: source, Overrides: overridesOf(t, c.flags)})
			root := imagetest.Must(p.Store.Pack(t.Context(), id))
			if root.Base != base || root.Run.Confidential != c.want || Label(root.Run, FlagsLabel) != c.recorded {
				t.Errorf("got %+v", root)
			}
			rebuild(t, p, id, source, RebuildSameCID)

			root.Layers[0].Verity = bytes.Repeat([]byte{1}, 32)
			forged := imagetest.Must(p.Store.PutPack(t.Context(), *root, imagetest.Must(p.Key())))
			if res := rebuild(t, p, forged, source, RebuildFailed); !strings.Contains(res.Failure.Text, "belongs to another image") {
				t.Errorf("with a wrong dm-verity root: %+v", res.Failure)
			}
		})
	}
}

func TestImpossibleConfidentialPacksAreRefused(t *testing.T) {
	p := newPacker(t, nil)
	usual := imagetest.Must(p.Store.Resolve("debian:12"))
	refuses := func(base cid.Cid, cfg rootnode.RunConfig, code int, says string) {
		t.Helper()
		cfg.Confidential = run.ConfidentialOn
		_, err := p.Sign(t.Context(), rootnode.Root{Name: "web", Base: base, Run: cfg})
		if e, ok := err.(*usererr.Error); !ok || e.Code != code || !strings.Contains(e.Text+advice.Join(e.Hints, "").String(), says) {
			t.Errorf("got %v, want %q", err, says)
		}
	}
	refuses(usual, rootnode.RunConfig{GPU: []rootnode.GPU{{Model: "H100", Count: 1}}}, api.ExitUsage, "use a GPU")
	refuses(usual, rootnode.RunConfig{MemoryBytes: 255 << 20}, api.ExitUsage, "--memory 256M")
	refuses(usual, rootnode.RunConfig{}, api.ExitNotFound, "form base build --confidential")
	addConfidentialBase(t, p)
	refuses(usual, rootnode.RunConfig{}, api.ExitNotFound, "form base build --confidential") // the sibling has other files
	arm := *imagetest.Must(p.Store.Base(t.Context(), usual))
	arm.Arch = "arm64"
	refuses(imagetest.Must(p.Store.PutBase(t.Context(), arm, imagetest.Must(p.Key()))), rootnode.RunConfig{}, api.ExitUsage, "only on amd64")
	if err := new(Overrides).Add("confidential", "false"); err == nil {
		t.Error("--confidential=false is accepted")
	}
}
