package base

import (
	"crypto/ed25519"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/fogvm/confidential/ovmf/ovmftest"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

func TestKernelWithoutAConfidentialFeatureIsRefused(t *testing.T) {
	options := strings.Fields("CONFIG_AMD_MEM_ENCRYPT=y CONFIG_EFI_STUB=y CONFIG_NF_TABLES_INET=y CONFIG_SEV_GUEST=m CONFIG_TSM_REPORTS=m " +
		"CONFIG_CONFIGFS_FS=y CONFIG_DM_VERITY=m CONFIG_DM_CRYPT=m CONFIG_BTRFS_FS=m CONFIG_WIREGUARD=m CONFIG_NF_TABLES=m")
	config := strings.Join(builtIn, "=y\n") + "=y\n" + strings.Join(options, "\n")
	if err := checkConfidentialConfig(config); err != nil {
		t.Fatal(err)
	}
	for _, option := range options {
		name, _, _ := strings.Cut(option, "=")
		if err := checkConfidentialConfig(strings.Replace(config, option, "# "+name+" is not set", 1)); err == nil || !strings.HasSuffix(err.Error(), name) {
			t.Errorf("without %s: %v", name, err)
		}
	}
}

func TestFirmwareThatChecksNoKernelIsRefused(t *testing.T) {
	if summary, err := summarizeFirmware(make([]byte, 1<<20)); err == nil {
		t.Errorf("got %+v", summary)
	}
}

func TestProvenanceTellsStockFirmware(t *testing.T) {
	stock, p := filepath.Join(t.TempDir(), "stock"), parts{dir: t.TempDir()}
	if err := os.WriteFile(stock, ovmftest.Stock(), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := p.hardenFirmware(stock); err == nil {
		t.Error("an image without the tables for SEV-SNP was accepted")
	}
	old := "derived from x; ovmf-amdsev 1 sha256 00"
	if !HasStockFirmware(&rootnode.Base{Provenance: old}) || HasStockFirmware(&rootnode.Base{Provenance: old + p.Hardening}) {
		t.Errorf("the hardening is recorded as %q", p.Hardening)
	}
}

func TestConfidentialBaseIsReproducible(t *testing.T) {
	testtier.NeedAll(t)
	dir := testtier.NeedPrepared(t, "FORMATION_STORE")
	source := imagetest.Must(store.Open(store.Config{Dir: dir, Shared: true}))
	defer source.Close()
	c := Confidential{Parent: imagetest.Must(cid.Decode(os.Getenv("FORMATION_BASE"))), Source: source, Agent: filepath.Join(t.TempDir(), "agent")}
	compile := exec.Command("go", "build", "-o", c.Agent, "../../../cmd/form-guest")
	compile.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := compile.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	build := func() cid.Cid {
		s := imagetest.Must(store.Open(store.Config{Dir: t.TempDir()}))
		defer s.Close()
		rootfs := filepath.Join(t.TempDir(), "rootfs")
		if err := appendFile(rootfs, imagetest.Must(source.Path(imagetest.Must(source.Base(t.Context(), c.Parent)).Rootfs))); err != nil {
			t.Fatal(err)
		}
		imagetest.Must(s.AddImage(t.Context(), rootfs, "rootfs", "squashfs"))
		o := Options{Name: "debian:12-confidential", WorkDir: t.TempDir(), Store: s, Key: ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))}
		id, b, err := BuildConfidential(t.Context(), o, c)
		if err != nil || !IsDerivedFrom(b, c.Parent) {
			t.Fatalf("got %+v, %v", b, err)
		}
		return id
	}
	if first, second := build(), build(); first != second {
		t.Errorf("two builds gave %s and %s", first, second)
	}
}
