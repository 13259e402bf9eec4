package ovmf

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/ulikunitz/xz/lzma"
)

// The formats are in volume 3 of the UEFI Platform Initialization Specification.
const (
	volumeHeader = 72 // with one run of blocks
	fileHeader   = 24
	guidedHeader = 24
	lzmaHeader   = 13

	typePadding   = 0xf0
	typeVolume    = 0x0b
	sectionGuided = 0x02
	sectionVolume = 0x17
	sectionRaw    = 0x19

	fileSystemGUID = "8c8ce578-8a3d-4f1c-9935-896185c32dd3"
	lzmaGUID       = "ee4e5898-3914-4259-9d6e-dc7bd79403cf"

	blockSize   = 64 << 10
	maxUnpacked = 32 << 20
)

var (
	le        = binary.LittleEndian
	errLayout = errors.New("the firmware's layout is unknown to this version of Formation")
)

func layoutError(what string) error { return fmt.Errorf("%w: %s", errLayout, what) }

func formatGUID(b []byte) string {
	return fmt.Sprintf("%08x-%04x-%04x-%x-%x", le.Uint32(b), le.Uint16(b[4:]), le.Uint16(b[6:]), b[8:10], b[10:16])
}

func size24(b []byte) int       { return int(b[0]) | int(b[1])<<8 | int(b[2])<<16 }
func putSize24(b []byte, n int) { b[0], b[1], b[2] = byte(n), byte(n>>8), byte(n>>16) }
func align(n, to int) int       { return (n + to - 1) / to * to }
func erased(n int) []byte       { return bytes.Repeat([]byte{0xff}, n) }

// file is a file of a volume, with its header.
type file []byte

func (f file) guid() string { return formatGUID(f) }

// firmware is an image whose first volume has one compressed file. That holds the volume for early start-up,
// and then the volume of drivers.
type firmware struct {
	image      []byte
	start, end int    // the room for the compressed file
	before     []byte // the sections before that of the drivers
	head       []byte // the volume of drivers, up to its first file
	drivers    []file
}

// readVolume returns the files of the volume with which b begins, the offset of the first, and the volume's size.
func readVolume(b []byte) (files []file, first, size int, err error) {
	if len(b) < volumeHeader || formatGUID(b[16:]) != fileSystemGUID || le.Uint64(b[32:]) > uint64(len(b)) || le.Uint16(b[48:]) != volumeHeader {
		return nil, 0, 0, layoutError("a volume has another header")
	}
	size = int(le.Uint64(b[32:]))
	for at := volumeHeader; at+fileHeader <= size && !bytes.Equal(b[at:at+fileHeader], erased(fileHeader)); {
		n := size24(b[at+20:])
		if n < fileHeader || n > size-at || b[at+19] != 0 {
			return nil, 0, 0, layoutError("a file has a wrong size, or attributes")
		}
		if b[at+18] != typePadding {
			files = append(files, b[at:at+n])
			if first == 0 {
				first = at
			}
		}
		at = align(at+n, 8)
	}
	if len(files) == 0 {
		return nil, 0, 0, layoutError("a volume is empty")
	}
	return files, first, size, nil
}

func unpack(image []byte) (*firmware, error) {
	at := 0 // the variables come first
	for at+volumeHeader <= len(image) && formatGUID(image[at+16:]) != fileSystemGUID {
		at += 4096
	}
	files, first, size, err := readVolume(image[min(at, len(image)):])
	if err != nil {
		return nil, err
	}
	section := files[0][fileHeader:]
	if len(files) != 1 || files[0][18] != typeVolume || len(section) < guidedHeader+lzmaHeader || size24(section) != len(section) ||
		section[3] != sectionGuided || formatGUID(section[4:]) != lzmaGUID || le.Uint16(section[20:]) != guidedHeader {
		return nil, layoutError("the first volume is not one file in LZMA")
	}
	sections, err := decompress(section[guidedHeader:])
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errLayout, err)
	}
	f := &firmware{image: image, start: at + first, end: at + size}
	return f, f.readDrivers(sections)
}

func (f *firmware) readDrivers(sections []byte) error {
	volumes, last := 0, 0
	for at := 0; at+4 <= len(sections); {
		n, kind := size24(sections[at:]), sections[at+3]
		if n < 4 || n > len(sections)-at || kind != sectionVolume && kind != sectionRaw {
			return layoutError("a section has a wrong size or type")
		}
		if kind == sectionVolume {
			volumes, last = volumes+1, at
		}
		at = align(at+n, 4)
	}
	if volumes != 2 {
		return layoutError("it has not two compressed volumes")
	}
	volume := sections[last+4 : last+size24(sections[last:])]
	files, first, _, err := readVolume(volume)
	f.before, f.head, f.drivers = sections[:last], volume[:first], files
	return err
}

func decompress(stream []byte) ([]byte, error) {
	if le.Uint64(stream[5:]) > maxUnpacked || le.Uint32(stream[1:]) > maxUnpacked {
		return nil, errors.New("it unpacks to too many bytes")
	}
	r, err := lzma.NewReader(bytes.NewReader(stream))
	if err != nil {
		return nil, err
	}
	return io.ReadAll(r)
}

// pack also cuts off the free space of the drivers' volume, which each boot would have to unpack.
func (f *firmware) pack() ([]byte, error) {
	volume := slices.Clone(f.head)
	for _, d := range f.drivers {
		volume = append(append(volume, d...), erased(align(len(d), 8)-len(d))...)
	}
	volume = append(volume, erased(align(len(volume)+fileHeader, blockSize)-len(volume))...)
	le.PutUint64(volume[32:], uint64(len(volume)))
	le.PutUint32(volume[56:], uint32(len(volume)/blockSize))
	le.PutUint32(volume[60:], blockSize)
	checksum := le.Uint16(volume[50:])
	for at := 0; at < volumeHeader; at += 2 {
		checksum -= le.Uint16(volume[at:])
	}
	le.PutUint16(volume[50:], checksum)
	sections := slices.Concat(f.before, []byte{0, 0, 0, sectionVolume}, volume)
	putSize24(sections[len(f.before):], 4+len(volume))

	out := bytes.NewBuffer(slices.Clone(f.image[f.start : f.start+fileHeader+guidedHeader]))
	w, err := lzma.WriterConfig{DictCap: 4 << 20, SizeInHeader: true, Size: int64(len(sections))}.NewWriter(out)
	if err != nil {
		return nil, err
	}
	_, err = w.Write(sections)
	if err := errors.Join(err, w.Close()); err != nil {
		return nil, err
	}
	packed := out.Bytes()
	if len(packed) > f.end-f.start || max(len(packed), len(volume)+4) >= 1<<24-1 {
		return nil, layoutError("the result does not fit")
	}
	putSize24(packed[20:], len(packed))
	putSize24(packed[fileHeader:], len(packed)-fileHeader)
	packed[16] = 0
	for _, b := range slices.Concat(packed[:16], packed[18:23]) { // without the content's checksum and the state
		packed[16] -= b
	}
	return slices.Concat(f.image[:f.start], packed, erased(f.end-f.start-len(packed)), f.image[f.end:]), nil
}
