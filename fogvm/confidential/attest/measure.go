package attest

import (
	"crypto/sha256"
	"crypto/sha512"
	"errors"
	"fmt"
	"strings"
)

const (
	// CPUModel is QEMU's -cpu for every confidential guest. The measurement depends on it.
	CPUModel = "EPYC-v4"
	// MaxCPUs is the largest number of processors for which a measurement is computed.
	MaxCPUs = 512

	cpuSignature  = 0x800f12 // EAX of CPUID 1 under CPUModel
	snpActive     = 1        // SEV_FEATURES: SNP, and nothing else
	hashTableSize = 176      // with QEMU's padding to 16 bytes
)

// The page types of SNP_LAUNCH_UPDATE, in AMD's SEV-SNP firmware ABI.
const (
	pageNormal  = 1
	pageState   = 2
	pageZero    = 3
	pageSecrets = 5
	pageCPUID   = 6
)

var (
	hashTableGUID   = newGUID(0x9438d606, 0x4f22, 0x4cc9, 0xb479a793d411fd21)
	commandLineGUID = newGUID(0x97d02dd8, 0xbd20, 0x4c94, 0xaa78e7714d36ab2a)
	initramfsGUID   = newGUID(0x44baf731, 0x3a2f, 0x4bd7, 0x9af141e29169781d)
	kernelGUID      = newGUID(0x4de79437, 0xabd2, 0x427f, 0xb835d5b172d2045b)
)

// Boot is everything on which a measurement depends.
type Boot struct {
	Firmware          Firmware
	Kernel, Initramfs [32]byte // SHA-256 of the files
	CommandLine       string
	CPUs              int
}

// HashTable returns the table that QEMU writes with kernel-hashes=on, and with which the firmware
// compares what it boots. A simulation loads it at Firmware.Table.
func (b Boot) HashTable() []byte {
	const header, entry = 18, 18 + sha256.Size
	table := append(make([]byte, 0, hashTableSize), hashTableGUID[:]...)
	table = le.AppendUint16(table, header+3*entry)
	add := func(id guid, sum [32]byte) {
		table = append(le.AppendUint16(append(table, id[:]...), entry), sum[:]...)
	}
	add(commandLineGUID, sha256.Sum256([]byte(b.CommandLine+"\x00")))
	add(initramfsGUID, b.Initramfs)
	add(kernelGUID, b.Kernel)
	return table[:hashTableSize]
}

// Measurement returns the MEASUREMENT that the processor reports when QEMU launches this boot with
// CPUModel. The firmware may be hostile.
func (b Boot) Measurement() ([48]byte, error) {
	if err := b.check(); err != nil {
		return [48]byte{}, err
	}
	d := launchDigest(b.Firmware.Digest)
	for _, s := range b.Firmware.Sections {
		switch address, size := uint64(s[0]), uint64(s[1]); s[2] {
		case sectionMemory, sectionCalling:
			for at := uint64(0); at < size; at += pageSize {
				d.extend(pageZero, address+at, [48]byte{})
			}
		case sectionSecrets:
			d.extend(pageSecrets, address, [48]byte{})
		case sectionCPUID:
			d.extend(pageCPUID, address, [48]byte{})
		case sectionHashes:
			var page [pageSize]byte
			copy(page[b.Firmware.Table%pageSize:], b.HashTable())
			d.extend(pageNormal, address, sha512.Sum384(page[:]))
		}
	}
	const stateAddress, resetVector = 0xfffffffff000, 0xfffffff0
	d.extend(pageState, stateAddress, hashResetState(resetVector))
	others := hashResetState(b.Firmware.Reset)
	for range b.CPUs - 1 {
		d.extend(pageState, stateAddress, others)
	}
	return d, nil
}

func (b Boot) check() error {
	switch {
	case b.CPUs < 1 || b.CPUs > MaxCPUs:
		return fmt.Errorf("a confidential guest has 1 to %d processors, not %d", MaxCPUs, b.CPUs)
	case strings.ContainsRune(b.CommandLine, 0):
		return errors.New("the kernel's command line contains a zero byte")
	case len(b.Firmware.Digest) != len(launchDigest{}):
		return fmt.Errorf("the firmware's digest has %d bytes instead of %d", len(b.Firmware.Digest), len(launchDigest{}))
	}
	return b.Firmware.checkSections()
}

// launchDigest is the hash that the processor extends with each page of a launch.
type launchDigest [48]byte

// extend hashes one PAGE_INFO of the firmware ABI. Content is zero for pages that are not measured.
func (d *launchDigest) extend(kind byte, address uint64, content [48]byte) {
	var info [0x70]byte
	copy(info[:], d[:])
	copy(info[0x30:], content[:])
	le.PutUint16(info[0x60:], uint16(len(info)))
	info[0x62] = kind
	le.PutUint64(info[0x68:], address)
	*d = sha512.Sum384(info[:])
}

// hashResetState hashes a processor's save area as KVM sets it at reset. The layout is in AMD's
// Architecture Programmer's Manual, volume 2, table B-4.
func hashResetState(start uint32) [48]byte {
	var area [pageSize]byte
	// The segments ES, CS, SS, DS, FS, GS, GDTR, LDTR, IDTR and TR.
	for i, attributes := range []uint16{0x93, 0x9b, 0x93, 0x93, 0x93, 0x93, 0, 0x82, 0, 0x8b} {
		le.PutUint16(area[16*i+2:], attributes)
		le.PutUint32(area[16*i+4:], 0xffff)
	}
	le.PutUint16(area[0x10:], 0xf000) // the selector of CS
	for _, field := range [][2]uint64{
		{0x018, uint64(start &^ 0xffff)}, // the base of CS
		{0x0d0, 0x1000},                  // EFER
		{0x148, 0x40},                    // CR4
		{0x158, 0x10},                    // CR0
		{0x160, 0x400},                   // DR7
		{0x168, 0xffff0ff0},              // DR6
		{0x170, 2},                       // RFLAGS
		{0x178, uint64(start & 0xffff)},  // RIP
		{0x268, 0x7040600070406},         // PAT
		{0x310, cpuSignature},            // RDX
		{0x3b0, snpActive},               // SEV_FEATURES
		{0x3e8, 1},                       // XCR0
		{0x408, 0x1f80},                  // MXCSR
		{0x410, 0x37f},                   // the x87 control word
	} {
		le.PutUint64(area[field[0]:], field[1])
	}
	return sha512.Sum384(area[:])
}
