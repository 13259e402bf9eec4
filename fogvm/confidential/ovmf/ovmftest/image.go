// Package ovmftest makes images that have the layout of OVMF, and no code.
package ovmftest

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"slices"
	"strings"

	"github.com/ulikunitz/xz/lzma"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func guid(text string) []byte {
	b := must(hex.DecodeString(strings.ReplaceAll(text, "-", "")))
	slices.Reverse(b[:4])
	slices.Reverse(b[4:6])
	slices.Reverse(b[6:8])
	return b
}

func sizeAnd(size int, last byte) []byte {
	return []byte{byte(size), byte(size >> 8), byte(size >> 16), last}
}

func section(kind byte, content []byte) []byte {
	return append(sizeAnd(4+len(content), kind), content...)
}

func file(name string, kind byte, content []byte) []byte {
	return slices.Concat(guid(name), []byte{0, 0xaa, kind, 0}, sizeAnd(24+len(content), 0xf8), content, bytes.Repeat([]byte{0xff}, -len(content)&7))
}

func volume(files ...[]byte) []byte {
	v := bytes.Repeat([]byte{0xff}, 4096)
	copy(v, slices.Concat(make([]byte, 72), slices.Concat(files...)))
	copy(v[16:], guid("8c8ce578-8a3d-4f1c-9935-896185c32dd3"))
	binary.LittleEndian.PutUint64(v[32:], uint64(len(v)))
	copy(v[40:], "_FVH\x00\x00\x00\x00\x48")
	return v
}

// Unhardened returns one page with a boot manager that knows the given paths, and with a driver for FAT.
func Unhardened(paths ...string) []byte {
	var manager []byte
	for _, c := range []byte(strings.Join(paths, "\x00") + "\x00") {
		manager = append(manager, c, 0)
	}
	sections := append(section(0x17, volume()), section(0x17, volume(
		file("6d33944a-ec75-4855-a54d-809c75241f6c", 7, manager),
		file("961578fe-b6b7-44c3-af35-6bc705cd2b1f", 7, []byte("FAT")),
		file("93b80004-9fb3-11d4-9a3a-0090273fc14d", 7, guid("4006c0c1-fcb3-403e-996d-4a6c8724e06d")),
		file("806040ca-dad9-4978-a3b4-2d2ab0c8a48f", 7, []byte("loader"))))...)
	packed := bytes.NewBuffer(append(guid("ee4e5898-3914-4259-9d6e-dc7bd79403cf"), 24, 0, 1, 0))
	w := must(lzma.WriterConfig{DictCap: 4096, SizeInHeader: true, Size: int64(len(sections))}.NewWriter(packed))
	must(w.Write(sections))
	must(0, w.Close())
	return volume(file("9e21fd93-9c72-4c15-8c4b-e77f1db2d792", 0x0b, section(2, packed.Bytes())))
}

// Stock is Unhardened with the paths of the real firmware.
func Stock() []byte { return Unhardened("shim", `\EFI\BOOT\BOOTX64.EFI`) }
