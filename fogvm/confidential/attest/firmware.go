package attest

import (
	"bytes"
	"crypto/sha512"
	"encoding/binary"
	"errors"
	"fmt"
)

// Firmware is all that a measurement needs of an OVMF image.
type Firmware struct {
	Digest   []byte      // the launch digest after the image's own pages
	Sections [][3]uint32 // address, size and type of the memory that is prepared at launch
	Table    uint32      // the address of the hash table
	Reset    uint32      // the address at which all processors but the first start
}

const (
	pageSize = 4096

	// These limits bound the work for hostile firmware. Debian's is far below them.
	maxImage    = 16 << 20
	maxSections = 64
	maxPrepared = 64 << 20
)

// The types of sections in OVMF's SEV metadata.
const (
	sectionMemory  = 1
	sectionSecrets = 2
	sectionCPUID   = 3
	sectionCalling = 4
	sectionHashes  = 0x10
)

// guid is a GUID in the byte order of UEFI.
type guid [16]byte

func newGUID(a uint32, b, c uint16, rest uint64) guid {
	return guid(binary.BigEndian.AppendUint64(le.AppendUint16(le.AppendUint16(le.AppendUint32(nil, a), b), c), rest))
}

var (
	le = binary.LittleEndian

	footerGUID   = newGUID(0x96b582de, 0x1fb2, 0x45f7, 0xbaeaa366c55a082d)
	metadataGUID = newGUID(0xdc886566, 0x984a, 0x4798, 0xa75e5585a7bf67cc)
	resetGUID    = newGUID(0x00f771de, 0x1a7e, 0x4fcb, 0x890e68c77e2fb44e)
	hashAreaGUID = newGUID(0x7255371f, 0x3a3b, 0x4b04, 0x927b1da6efa8d454)

	errChecksNoKernel = errors.New("the firmware does not check kernel, initramfs and command line; use OVMF.amdsev.fd of Debian's ovmf-amdsev")
)

// ParseFirmware reads an OVMF image. It refuses firmware that has no place for the hashes of kernel,
// initramfs and command line. Only the image's origin can show that its code compares them.
func ParseFirmware(image []byte) (Firmware, error) {
	if len(image) == 0 || len(image) > maxImage || len(image)%pageSize != 0 {
		return Firmware{}, fmt.Errorf("the firmware has %d bytes; an OVMF image has whole pages of 4 KiB, and at most %d MiB", len(image), maxImage>>20)
	}
	metadata, reset := footerEntry(image, metadataGUID), footerEntry(image, resetGUID)
	if len(metadata) < 4 || len(reset) < 4 {
		return Firmware{}, errors.New("the firmware does not support SEV-SNP")
	}
	area := footerEntry(image, hashAreaGUID) // address and size
	if len(area) < 8 || le.Uint32(area[4:]) < hashTableSize {
		return Firmware{}, errChecksNoKernel
	}
	sections, err := parseSections(image, le.Uint32(metadata))
	if err != nil {
		return Firmware{}, err
	}
	f := Firmware{Sections: sections, Table: le.Uint32(area), Reset: le.Uint32(reset)}
	if err := f.checkSections(); err != nil {
		return Firmware{}, err
	}
	var d launchDigest
	for at := 0; at < len(image); at += pageSize { // the image ends at 4 GiB
		d.extend(pageNormal, 1<<32-uint64(len(image)-at), sha512.Sum384(image[at:at+pageSize]))
	}
	f.Digest = d[:]
	return f, nil
}

// footerEntry returns the data of an entry in the table at the end of an image, or nil. The table
// and each entry end with their size and their GUID, so the table is read backwards.
func footerEntry(image []byte, id guid) []byte {
	const trailer = 2 + len(id)
	cut := func(b []byte) (before, data []byte, id guid, ok bool) {
		if len(b) < trailer {
			return nil, nil, id, false
		}
		end := len(b) - trailer
		size := int(le.Uint16(b[end:]))
		if size < trailer || size > len(b) {
			return nil, nil, id, false
		}
		return b[:len(b)-size], b[len(b)-size : end], guid(b[end+2:]), true
	}
	_, table, found, ok := cut(image[:len(image)-32]) // the reset vector follows
	if !ok || found != footerGUID {
		return nil
	}
	for {
		var data []byte
		if table, data, found, ok = cut(table); !ok || found == id {
			return data
		}
	}
}

// parseSections reads the SEV metadata, which starts fromEnd bytes before the end of the image.
func parseSections(image []byte, fromEnd uint32) ([][3]uint32, error) {
	const header, entry = 16, 12
	damaged := errors.New("the firmware's SEV metadata is damaged")
	if fromEnd < header || uint64(fromEnd) > uint64(len(image)) {
		return nil, damaged
	}
	b := image[len(image)-int(fromEnd):]
	version, count := le.Uint32(b[8:]), le.Uint32(b[12:])
	if !bytes.HasPrefix(b, []byte("ASEV")) || version != 1 || count > maxSections || header+entry*int(count) > len(b) {
		return nil, damaged
	}
	sections := make([][3]uint32, count)
	for i := range sections {
		s := b[header+entry*i:]
		sections[i] = [3]uint32{le.Uint32(s), le.Uint32(s[4:]), le.Uint32(s[8:])}
	}
	return sections, nil
}

// checkSections bounds the sections, and makes sure that the hash table lies in a measured page.
func (f Firmware) checkSections() error {
	if len(f.Sections) > maxSections {
		return fmt.Errorf("the firmware has %d sections; the limit is %d", len(f.Sections), maxSections)
	}
	var prepared uint64
	measuresTable := false
	for _, s := range f.Sections {
		address, size, kind := uint64(s[0]), uint64(s[1]), s[2]
		if address%pageSize != 0 || size%pageSize != 0 {
			return fmt.Errorf("the firmware's section at %#x does not consist of whole pages", address)
		}
		if prepared += size; prepared > maxPrepared {
			return fmt.Errorf("the firmware's sections have more than %d MiB", maxPrepared>>20)
		}
		switch kind {
		case sectionMemory, sectionCalling:
		case sectionSecrets, sectionCPUID, sectionHashes:
			if size != pageSize {
				return fmt.Errorf("the firmware's section at %#x must be one page", address)
			}
		default:
			return fmt.Errorf("the firmware's section at %#x has the unknown type %#x", address, kind)
		}
		if kind == sectionHashes {
			if table := uint64(f.Table); table == 0 || table < address || table+hashTableSize > address+size {
				return errChecksNoKernel
			}
			measuresTable = true
		}
	}
	if !measuresTable {
		return errChecksNoKernel
	}
	return nil
}
