package sbom

import (
	"encoding/hex"
	"strings"

	cdx "github.com/CycloneDX/cyclonedx-go"

	"github.com/formthefog/formation/store"
)

func hashesOf(sum store.Digest) *[]cdx.Hash {
	return &[]cdx.Hash{{Algorithm: cdx.HashAlgoSHA256, Value: hex.EncodeToString(sum)}}
}

// listRuntime returns what a confidential base has besides its kernel and its root file system. No
// database of packages covers those parts, so their versions are the ones that the base declares.
func listRuntime(base *store.Base) []cdx.Component {
	if base.Runtime == nil {
		return nil
	}
	out := []cdx.Component{
		{BOMRef: "firmware", Type: cdx.ComponentTypeFirmware, Name: "ovmf", Hashes: hashesOf(base.Firmware.SHA256)},
		{BOMRef: "initramfs", Type: cdx.ComponentTypeFile, Name: "initramfs", Hashes: hashesOf(base.Initrd.SHA256)},
		{BOMRef: "agent", Type: cdx.ComponentTypeApplication, Name: "form-guest-confidential", Hashes: hashesOf(base.Runtime.Agent)},
	}
	for _, prefix := range []string{"ovmf-amdsev ", "linux-image-", "btrfs-progs "} {
		for _, line := range base.Packages {
			if words := strings.Fields(line); strings.HasPrefix(line, prefix) && len(words) == 3 {
				c := osPackage{name: words[0], version: words[1], arch: words[2]}.component("deb", "debian", "")
				c.BOMRef = "runtime:" + c.BOMRef // the pack may install the same package
				out = append(out, c)
				break
			}
		}
	}
	return out
}
