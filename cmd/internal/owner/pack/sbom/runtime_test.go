package sbom

import (
	"fmt"
	"testing"

	"github.com/formthefog/formation/store/rootnode"
)

func TestConfidentialRuntimeIsListed(t *testing.T) {
	base := &rootnode.Base{
		Firmware: rootnode.Entry{SHA256: []byte{1}}, Initrd: rootnode.Entry{SHA256: []byte{2}}, Runtime: &rootnode.Runtime{Agent: []byte{3}},
		Packages: []string{"bash 5 amd64", "btrfs-progs 6.2 amd64", "linux-image-6.12 6.12.1 amd64", "ovmf-amdsev 2025 all"},
	}
	got := ""
	for _, c := range listRuntime(base) {
		got += fmt.Sprintf("%s@%s ", c.Name, c.Version)
		if c.Hashes != nil {
			got += (*c.Hashes)[0].Value + " "
		}
	}
	if want := "ovmf@ 01 initramfs@ 02 form-guest-confidential@ 03 ovmf-amdsev@2025 linux-image-6.12@6.12.1 btrfs-progs@6.2 "; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
