package boltfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"os"

	"golang.org/x/sys/unix"
)

// The layout of a bbolt file, version 2. A page begins with its number (8 bytes), its type (2), the number of its
// elements (2), and the number of further pages that it covers (4).
const (
	fileMagic   = 0xED0CDAED
	fileVersion = 2
	pageHeader  = 16
	metaSize    = 64
	elementSize = 16
	bucketSize  = 16 // the header in a bucket's value: its root page, and its sequence
	noFreelist  = ^uint64(0)

	branchPage   = 0x01
	leafPage     = 0x02
	freelistPage = 0x10
	bucketFlag   = 0x01

	minPageSize = 1 << 10
	maxPageSize = 1 << 24
)

var native = binary.NativeEndian

// checkFile returns ErrDamaged unless bbolt can walk the whole file. It reads only the pages that bbolt reads anyway
// when it opens a file without a stored list of free pages.
func checkFile(f *os.File) (err error) {
	info, err := f.Stat()
	if err != nil || info.Size() == 0 {
		return err
	}
	data, err := unix.Mmap(int(f.Fd()), 0, int(info.Size()), unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return fmt.Errorf("map %s: %w", f.Name(), err)
	}
	defer func() { err = errors.Join(err, unix.Munmap(data)) }()
	if err := checkPages(data); err != nil {
		return fmt.Errorf("%w (%w)", ErrDamaged, err)
	}
	return nil
}

// meta is one of the file's first two pages.
type meta struct {
	pageSize, root, freelist, pages, transaction uint64
}

// metaAt reports false unless a valid meta page begins at offset.
func metaAt(data []byte, offset uint64) (meta, bool) {
	if offset+pageHeader+metaSize > uint64(len(data)) {
		return meta{}, false
	}
	b := data[offset+pageHeader:][:metaSize]
	sum := fnv.New64a()
	sum.Write(b[:56])
	m := meta{uint64(native.Uint32(b[8:])), native.Uint64(b[16:]), native.Uint64(b[32:]), native.Uint64(b[40:]), native.Uint64(b[48:])}
	isValid := native.Uint32(b) == fileMagic && native.Uint32(b[4:]) == fileVersion && native.Uint64(b[56:]) == sum.Sum64()
	return m, isValid && m.pageSize >= minPageSize
}

// findMeta returns the newer of the valid meta pages, as bbolt does. A crash can tear the other one.
func findMeta(data []byte) (meta, bool) {
	if first, ok := metaAt(data, 0); ok {
		if second, ok := metaAt(data, first.pageSize); ok && second.transaction > first.transaction {
			return second, true
		}
		return first, true
	}
	for size := uint64(minPageSize); size <= maxPageSize; size *= 2 {
		if second, ok := metaAt(data, size); ok {
			return second, true
		}
	}
	return meta{}, false
}

func checkPages(data []byte) error {
	m, ok := findMeta(data)
	if !ok {
		return errors.New("it has no valid header")
	}
	if have := uint64(len(data)) / m.pageSize; have < m.pages {
		return fmt.Errorf("it has %d of its %d pages", have, m.pages)
	}
	w := walk{data: data, pageSize: m.pageSize, isUsed: make([]bool, m.pages)}
	if err := w.checkTree(m.root, nil, nil); err != nil || m.freelist == noFreelist {
		return err
	}
	return w.checkFreelist(m.freelist)
}

// walk visits every page at most once.
type walk struct {
	data     []byte
	pageSize uint64
	isUsed   []bool // by page number
}

func (w *walk) markUsed(id uint64) error {
	if id < 2 || id >= uint64(len(w.isUsed)) || w.isUsed[id] {
		return fmt.Errorf("a link to page %d is wrong", id)
	}
	w.isUsed[id] = true
	return nil
}

// claimPage returns a page together with the further pages that it covers.
func (w *walk) claimPage(id uint64) ([]byte, error) {
	if err := w.markUsed(id); err != nil {
		return nil, err
	}
	page := w.data[id*w.pageSize:]
	if native.Uint64(page) != id {
		return nil, fmt.Errorf("page %d is overwritten", id)
	}
	further := uint64(native.Uint32(page[12:]))
	for n := range further {
		if err := w.markUsed(id + 1 + n); err != nil {
			return nil, err
		}
	}
	return page[:(1+further)*w.pageSize], nil
}

// checkTree checks the pages from id down. Their keys must be at least low, and below high unless high is nil.
func (w *walk) checkTree(id uint64, low, high []byte) error {
	page, err := w.claimPage(id)
	if err != nil {
		return err
	}
	return w.checkElements(id, page, low, high)
}

// checkElements checks a page, or a small bucket that lies inside page id.
func (w *walk) checkElements(id uint64, page, low, high []byte) error {
	malformed := func() error { return fmt.Errorf("page %d is malformed", id) }
	kind, count := native.Uint16(page[8:]), int(native.Uint16(page[10:]))
	if kind != leafPage && (kind != branchPage || count == 0) || pageHeader+count*elementSize > len(page) {
		return malformed()
	}
	// From the last element to the first, so that each key bounds the one before it.
	for i := count - 1; i >= 0; i-- {
		element := page[pageHeader+i*elementSize:]
		key, value, ok := splitElement(element, kind)
		if !ok || bytes.Compare(key, low) < 0 || high != nil && bytes.Compare(key, high) >= 0 {
			return malformed()
		}
		var err error
		switch {
		case kind == branchPage:
			err = w.checkTree(native.Uint64(element[8:]), key, high)
		case native.Uint32(element)&bucketFlag == 0:
		case len(value) >= bucketSize && native.Uint64(value) != 0:
			err = w.checkTree(native.Uint64(value), nil, nil)
		case len(value) >= bucketSize+pageHeader && native.Uint16(value[bucketSize+8:]) == leafPage:
			err = w.checkElements(id, value[bucketSize:], nil, nil)
		default:
			err = malformed()
		}
		if err != nil {
			return err
		}
		high = key
	}
	return nil
}

// splitElement returns the key and the value of the element at the start of rest, which runs to the end of its page.
func splitElement(rest []byte, kind uint16) (key, value []byte, ok bool) {
	at, keySize, valueSize := uint64(native.Uint32(rest)), uint64(native.Uint32(rest[4:])), uint64(0)
	if kind == leafPage {
		at, keySize, valueSize = keySize, uint64(native.Uint32(rest[8:])), uint64(native.Uint32(rest[12:]))
	}
	if keySize == 0 || at+keySize+valueSize > uint64(len(rest)) {
		return nil, nil, false
	}
	return rest[at:][:keySize], rest[at+keySize:][:valueSize], true
}

// checkFreelist checks that no free page is in use. Call it last.
func (w *walk) checkFreelist(id uint64) error {
	page, err := w.claimPage(id)
	if err != nil {
		return err
	}
	count, ids := uint64(native.Uint16(page[10:])), page[pageHeader:]
	if count == 0xFFFF { // a longer list begins with its length
		count, ids = native.Uint64(ids), ids[8:]
	}
	if native.Uint16(page[8:]) != freelistPage || count > uint64(len(ids)/8) {
		return fmt.Errorf("page %d is malformed", id)
	}
	for i := range count {
		if err := w.markUsed(native.Uint64(ids[8*i:])); err != nil {
			return err
		}
	}
	return nil
}
