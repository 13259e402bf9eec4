package disklog

import (
	"bufio"
	"errors"
	"hash/crc32"
	"io"

	rules "github.com/formthefog/formation/crdt/copyrules"
)

const (
	// A record is the salt, a checksum of all frames so far, and a frame.
	recordHeader = 12
	// The journal is emptied after the commit that takes it beyond journalLimit. Its file keeps up to
	// journalKept bytes, and grows to that size in steps of zeros. So a commit overwrites existing
	// blocks, and its sync does not wait for the file system's own journal.
	journalLimit = 8 << 20
	journalKept  = 12 << 20
	journalStep  = 256 << 10
	// syncEvery bounds the unsynced bytes of a long transfer, so that no single sync looks like a hang.
	syncEvery = 32 << 20
)

// journal stores a follower's frames until the disks have them durably.
type journal struct {
	file      File
	salt      uint64
	sum       uint32
	size      int64 // of the file
	end       int64 // of the records
	committed int64 // the end of the last durable commit
	applied   int64 // the disks have the records before this offset, perhaps unsynced

	committedSum  uint32
	isOverwritten bool // checksums after the last commit are wrong

	record, frame []byte
	reader        *bufio.Reader
}

// add appends an encoded frame.
func (j *journal) add(encoded []byte) error {
	j.sum = crc32.Update(j.sum, castagnoli, encoded)
	j.record = append(order.AppendUint32(order.AppendUint64(j.record[:0], j.salt), j.sum), encoded...)
	end := j.end + int64(len(j.record))
	if end > j.size && end < journalKept {
		j.record = append(j.record, make([]byte, journalStep-end%journalStep)...)
	}
	if _, err := j.file.WriteAt(j.record, j.end); err != nil {
		return err
	}
	j.size, j.end = max(j.size, j.end+int64(len(j.record))), end
	return nil
}

// overwrite replaces content after the last commit. Until renewSums, the journal ends there for a reader.
func (j *journal) overwrite(content []byte, at int64) error {
	j.isOverwritten = true
	_, err := j.file.WriteAt(content, at)
	return err
}

// renewSums makes the checksums fit overwritten content. The commit's own checksum covers all records, so it is
// valid after a power cut only if each of them has its last content.
func (j *journal) renewSums(progress func()) error {
	if !j.isOverwritten {
		return nil
	}
	j.sum, j.isOverwritten = j.committedSum, false
	return j.readRecords(j.committed, j.end, func(_ frame, stored uint32, end int64) (err error) {
		progress()
		if j.sum = crc32.Update(j.sum, castagnoli, j.frame); j.sum != stored {
			_, err = j.file.WriteAt(order.AppendUint32(nil, j.sum), end-int64(len(j.frame))-crc32.Size)
		}
		return err
	})
}

// reset empties the journal, once the meta file has the new salt.
func (j *journal) reset(salt uint64) error {
	used := j.end > j.committed
	j.salt, j.sum, j.end, j.committed, j.applied = salt, 0, 0, 0, 0
	j.committedSum, j.isOverwritten = 0, false
	info, err := j.file.Stat()
	if err != nil {
		return err
	}
	keep := int64(journalKept)
	if used { // by a commit that broke off, perhaps because the disk is full
		keep = journalStep
	}
	if j.size = min(info.Size, keep); j.size == info.Size {
		return nil
	}
	return j.file.Truncate(j.size)
}

var errJournalEnds = errors.New("the journal of the copy is damaged")

// walk visits the records between two offsets, each with the offset of its end. The records from the
// journal's start have their checksums verified. It returns errJournalEnds at an invalid record.
func (j *journal) walk(from, to int64, visit func(f frame, end int64) error) error {
	var sum uint32
	return j.readRecords(from, to, func(f frame, stored uint32, end int64) error {
		if from == 0 {
			if sum = crc32.Update(sum, castagnoli, j.frame); sum != stored {
				return errJournalEnds
			}
		}
		return visit(f, end)
	})
}

// readRecords is walk without checksums. j.frame has the encoding of the visited frame.
func (j *journal) readRecords(from, to int64, visit func(f frame, sum uint32, end int64) error) error {
	if j.reader == nil {
		j.reader = bufio.NewReaderSize(nil, blockSize)
	}
	j.reader.Reset(io.NewSectionReader(j.file, from, to-from))
	var header [recordHeader]byte
	for off := from; off < to; {
		var f frame
		_, err := io.ReadFull(j.reader, header[:])
		if err == nil {
			f, err = readFrame(j.reader, &j.frame)
		}
		if err == io.EOF || err == io.ErrUnexpectedEOF || err == errMalformed {
			return errJournalEnds
		} else if err != nil {
			return err
		}
		if order.Uint64(header[:]) != j.salt {
			return errJournalEnds
		}
		off += recordHeader + int64(len(j.frame))
		if err := visit(f, order.Uint32(header[8:]), off); err != nil {
			return err
		}
	}
	return nil
}

// sizeRange is the sizes that a disk may have while the journal is being applied.
type sizeRange struct{ least, most int64 }

// findCommits finds the last whole commit, and moves m to it.
func (j *journal) findCommits(m *meta) (sizes [Disks]sizeRange, err error) {
	for disk, size := range m.Sizes {
		sizes[disk] = sizeRange{size, size}
	}
	next, nextSizes := m.shape, sizes
	err = j.walk(0, NoData, func(f frame, end int64) error {
		j.end = end
		switch f.kind {
		case kindShape:
			next = shape{}
			if err := f.unmarshal(kindShape, &next); err != nil {
				return err
			}
			for disk, size := range next.Sizes {
				nextSizes[disk] = sizeRange{min(size, nextSizes[disk].least), max(size, nextSizes[disk].most)}
			}
		case kindCommit:
			m.commit(f, next)
			j.committed, sizes = end, nextSizes
		}
		return nil
	})
	if err == errJournalEnds {
		err = nil
	}
	return sizes, err
}

// raisedBounds collects the bounds that the frames of one commit raise. The zero position stands for
// the position of the commit.
type raisedBounds map[extent]rules.Position

func (r raisedBounds) note(f frame, b *bounds) {
	switch f.kind {
	case kindWrite, kindZero:
		if !f.flag {
			for x := extentAt(f.disk, f.offset()); x.offset() < f.offset()+f.length(); x += Disks {
				r[x] = rules.Position{}
			}
		}
	case kindBound:
		x, p := extentAt(f.disk, f.offset()), positionIn(f.payload)
		if _, known := r[x]; !known && p.Epoch != 0 {
			r[x] = p
		}
	case kindCommit:
		for x, p := range r { // any order: each extent has its own bound
			if p.Epoch == 0 || f.position().Before(p) {
				p = f.position()
			}
			b.raise(x, p)
		}
		clear(r)
	}
}

// applyFrame carries out a frame on the disks. Repeating any sequence of frames gives the same result.
func (c *Copy) applyFrame(f frame) error {
	switch f.kind {
	case kindShape:
		var s shape
		if err := f.unmarshal(kindShape, &s); err != nil {
			return err
		}
		return c.resizeDisks(s.Sizes)
	case kindWrite, kindZero:
		// In a repetition, a later frame may have removed the disk already.
		err := c.createDisk(f.disk)
		if err == nil && f.kind == kindZero {
			err = c.disks[f.disk].Punch(f.offset(), f.length())
		} else if err == nil {
			_, err = c.disks[f.disk].WriteAt(f.payload, f.offset())
		}
		return err
	}
	return nil
}

// applyJournal brings the disks and the bounds to the last commit. It calls progress now and then.
func (c *Copy) applyJournal(progress func()) error {
	j, raised, unsynced := &c.journal, raisedBounds{}, 0
	return j.walk(j.applied, j.committed, func(f frame, end int64) error {
		progress()
		if err := c.applyFrame(f); err != nil {
			return err
		}
		raised.note(f, c.bounds)
		if f.kind == kindCommit {
			j.applied = end
		}
		if unsynced += len(f.payload); unsynced < syncEvery {
			return nil
		}
		unsynced = 0
		return c.syncDisks()
	})
}
