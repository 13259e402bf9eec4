package attest

import (
	"bytes"
	"encoding/hex"
	"slices"
	"strings"
	"testing"
)

var testSections = [][3]uint32{
	{0x800000, 0x9000, sectionMemory}, {0x80d000, 0x1000, sectionSecrets}, {0x80e000, 0x1000, sectionCPUID},
	{0x80f000, 0x1000, sectionCalling}, {0x810000, 0x1000, sectionHashes},
}

// testImage returns one page that is laid out like the end of OVMF, with the metadata first.
func testImage(sections [][3]uint32, table uint32) []byte {
	words := func(values ...uint32) (b []byte) {
		for _, v := range values {
			b = le.AppendUint32(b, v)
		}
		return b
	}
	entry := func(id guid, data []byte) []byte {
		return append(le.AppendUint16(data, uint16(len(data)+18)), id[:]...)
	}
	metadata := append([]byte("ASEV"), words(uint32(16+12*len(sections)), 1, uint32(len(sections)))...)
	for _, s := range sections {
		metadata = append(metadata, words(s[:]...)...)
	}
	footer := entry(footerGUID, slices.Concat(
		entry(metadataGUID, words(pageSize)), entry(hashAreaGUID, words(table, 0x400)), entry(resetGUID, words(0x80b004))))
	image := make([]byte, pageSize)
	copy(image, metadata)
	copy(image[pageSize-32-len(footer):], footer)
	return image
}

func testBoot(t *testing.T) Boot {
	t.Helper()
	f, err := ParseFirmware(testImage(testSections, 0x810c00))
	if err != nil || !slices.Equal(f.Sections, testSections) || f.Table != 0x810c00 || f.Reset != 0x80b004 {
		t.Fatalf("got %+v, %v", f, err)
	}
	return Boot{Firmware: f, Kernel: [32]byte{1}, Initramfs: [32]byte{2}, CommandLine: "quiet", CPUs: 2}
}

// The published vectors are not in the repository. This value keeps the computation as it was when
// it matched them.
func TestMeasurementStaysTheSame(t *testing.T) {
	const want = "c13eca552d9ae8bf6040f665448917b4d76d2e3e971b3bf5ce124241b6c36cf26b95109302d788b6b4d647e1251705d1"
	if got, err := testBoot(t).Measurement(); err != nil || hex.EncodeToString(got[:]) != want {
		t.Errorf("got %x, %v", got, err)
	}
}

func TestEveryPartOfABootIsMeasured(t *testing.T) {
	seen := map[[48]byte]string{}
	for name, change := range map[string]func(*Boot){
		"nothing":      func(*Boot) {},
		"firmware":     func(b *Boot) { b.Firmware.Digest[0] ^= 1 },
		"sections":     func(b *Boot) { b.Firmware.Sections[0][1] += pageSize },
		"table":        func(b *Boot) { b.Firmware.Table += 16 },
		"reset":        func(b *Boot) { b.Firmware.Reset++ },
		"kernel":       func(b *Boot) { b.Kernel[31] ^= 1 },
		"initramfs":    func(b *Boot) { b.Initramfs[31] ^= 1 },
		"command line": func(b *Boot) { b.CommandLine += " " },
		"processors":   func(b *Boot) { b.CPUs = MaxCPUs },
	} {
		boot := testBoot(t)
		change(&boot)
		got, err := boot.Measurement()
		if err != nil || seen[got] != "" {
			t.Errorf("%s: %v; the same measurement as with %q changed", name, err, seen[got])
		}
		seen[got] = name
	}
}

func TestHostileBootsAreRefused(t *testing.T) {
	for _, c := range []struct {
		message string
		change  func(*Boot)
	}{
		{"processors", func(b *Boot) { b.CPUs = 0 }},
		{"processors", func(b *Boot) { b.CPUs = MaxCPUs + 1 }},
		{"zero byte", func(b *Boot) { b.CommandLine = "a\x00b" }},
		{"digest", func(b *Boot) { b.Firmware.Digest = nil }},
		{"the limit is 64", func(b *Boot) { b.Firmware.Sections = slices.Repeat(testSections, 13) }},
		{"more than 64 MiB", func(b *Boot) { b.Firmware.Sections[0][1] = 0xfffff000 }},
		{"whole pages", func(b *Boot) { b.Firmware.Sections[0][0]++ }},
		{"whole pages", func(b *Boot) { b.Firmware.Sections[0][1]++ }},
		{"one page", func(b *Boot) { b.Firmware.Sections[4][1] *= 2 }},
		{"unknown type", func(b *Boot) { b.Firmware.Sections[0][2] = 9 }},
		{"does not check kernel", func(b *Boot) { b.Firmware.Sections = b.Firmware.Sections[:4] }},
		{"does not check kernel", func(b *Boot) { b.Firmware.Table -= pageSize }},
		{"does not check kernel", func(b *Boot) { b.Firmware.Table = 0x810f60 }},
		{"does not check kernel", func(b *Boot) { b.Firmware.Table, b.Firmware.Sections[4][0] = 0, 0 }},
	} {
		boot := testBoot(t)
		c.change(&boot)
		if _, err := boot.Measurement(); err == nil || !strings.Contains(err.Error(), c.message) {
			t.Errorf("got %v, want an error with %q", err, c.message)
		}
	}
}

func TestUnusableFirmwareIsRefused(t *testing.T) {
	good := testImage(testSections, 0x810c00)
	for _, c := range []struct {
		message string
		image   []byte
	}{
		{"0 bytes", nil},
		{"4095 bytes", good[1:]},
		{"does not support SEV-SNP", make([]byte, pageSize)},
		{"damaged", bytes.Replace(good, []byte("ASEV"), []byte("TDVF"), 1)},
		{"does not check kernel", bytes.Replace(good, hashAreaGUID[:], kernelGUID[:], 1)},
		{"does not check kernel", testImage(testSections, 0)},
		{"does not check kernel", testImage(testSections[:4], 0x810c00)},
	} {
		if _, err := ParseFirmware(c.image); err == nil || !strings.Contains(err.Error(), c.message) {
			t.Errorf("got %v, want an error with %q", err, c.message)
		}
	}
}

// FuzzFirmware writes the input over the start and the end of an image, where its tables are.
func FuzzFirmware(f *testing.F) {
	good := testImage(testSections, 0x810c00)
	f.Add(good[:80], good[pageSize-128:])
	f.Fuzz(func(t *testing.T, start, end []byte) {
		image := bytes.Clone(good)
		copy(image, start)
		copy(image[max(0, pageSize-len(end)):], end)
		if firmware, err := ParseFirmware(image); err == nil {
			if _, err := (Boot{Firmware: firmware, CPUs: 2}).Measurement(); err != nil {
				t.Errorf("accepted firmware cannot be measured: %v", err)
			}
		}
	})
}
