package crdt

import (
	"fmt"
	"math/bits"
	"slices"
)

// bucketLevels describes the buckets of one session. The first level groups entries by the first k
// bits of their subject. The second level splits each differing bucket by sub more bits.
type bucketLevels struct {
	k, sub    int
	differ    []int  // the buckets of the first level that differ, ascending
	subDiffer []byte // bitmap of the differing buckets of the second level
}

// subBuckets yields the number and the k+sub subject bits of each second-level bucket, in order.
func (l *bucketLevels) subBuckets() func(func(n, prefix int) bool) {
	return func(yield func(n, prefix int) bool) {
		n := 0
		for _, b := range l.differ {
			for i := range 1 << l.sub {
				if !yield(n, b<<l.sub|i) {
					return
				}
				n++
			}
		}
	}
}

func (l *bucketLevels) subBucketCount() int { return len(l.differ) << l.sub }

// firstLevelBits gives half of the bits to the first level. A session that finds few differences
// then costs the square root of listing all buckets.
func firstLevelBits(count int) int { return min((totalBits(count)+1)/2, maxAEBits) }

// totalBits returns the number of bits that yields buckets of about aeBucketTarget entries.
func totalBits(count int) int { return bits.Len(uint(max(count, 0) / aeBucketTarget)) }

func isSet(bitmap []byte, n int) bool { return bitmap[n/8]&(1<<(n%8)) != 0 }

// firstLevelDigests returns the digests of all 1<<bits buckets. Do not modify the result.
func (x *index) firstLevelDigests(bits int) []byte {
	x.mu.Lock()
	defer x.mu.Unlock()
	sums, made := x.first[bits]
	if !made {
		sums = x.appendDigests(nil, bits, 0, 1<<bits)
		if x.first == nil {
			x.first = map[int][]byte{}
		}
		x.first[bits] = sums
	}
	return sums
}

// appendDigests appends 8 bytes of digest for each of count buckets, starting at bucket first.
func (x *index) appendDigests(out []byte, bits, first, count int) []byte {
	rest := x.itemsFrom(bits, first)
	for n := first; n < first+count; n++ {
		i := 0
		for i < len(rest) && bucketOf(rest[i].Subject, bits) == n {
			i++
		}
		out = append(out, bucketDigest(rest[:i])...)
		rest = rest[i:]
	}
	return out
}

var emptyDigest = digestOf(nil)

func bucketDigest(items []indexItem) []byte {
	if len(items) == 0 {
		return emptyDigest[:8]
	}
	d := digestOf(items)
	return d[:8]
}

// sendBuckets sends the digests of the first level, reads which buckets differ, and sends the
// digests of the second level.
func (s *Session) sendBuckets(count int, l *bucketLevels) error {
	if err := s.sendFrame(aeFrame{Bits: l.k, Buckets: s.idx.firstLevelDigests(l.k)}); err != nil {
		return err
	}
	f, err := s.receiveFrame()
	if err != nil {
		return err
	}
	if len(f.Differ) != (1<<l.k+7)/8 {
		return fmt.Errorf("%w: bitmap of %d bytes", ErrProtocol, len(f.Differ))
	}
	for n := range 1 << l.k {
		if isSet(f.Differ, n) {
			l.differ = append(l.differ, n)
		}
	}
	l.sub = min(max(totalBits(count)-l.k, 0), maxSubBits)
	for l.subBucketCount() > maxAESub {
		l.sub--
	}
	var out []byte
	for _, b := range l.differ {
		out = s.idx.appendDigests(out, l.k+l.sub, b<<l.sub, 1<<l.sub)
	}
	f = aeFrame{Bits: l.sub}
	for len(out) > aeBatch {
		f.Buckets, f.More, out = out[:aeBatch], true, out[aeBatch:]
		if err := s.sendFrame(f); err != nil {
			return err
		}
		f = aeFrame{}
	}
	f.Buckets, f.More = out, false
	return s.sendFrame(f)
}

// receiveBuckets is the responder's side of sendBuckets. f is the first frame, already read.
func (s *Session) receiveBuckets(f aeFrame) (*bucketLevels, error) {
	if f.Bits < 0 || f.Bits > maxAEBits || len(f.Buckets) != 8<<f.Bits {
		return nil, fmt.Errorf("%w: %d bits, %d bytes of buckets", ErrProtocol, f.Bits, len(f.Buckets))
	}
	l := &bucketLevels{k: f.Bits}
	differ := make([]byte, (1<<l.k+7)/8)
	mine := s.idx.firstLevelDigests(l.k)
	for n := range 1 << l.k {
		if string(mine[8*n:8*n+8]) != string(f.Buckets[8*n:8*n+8]) {
			differ[n/8] |= 1 << (n % 8)
			l.differ = append(l.differ, n)
		}
	}
	if err := s.sendFrame(aeFrame{Differ: differ}); err != nil {
		return nil, err
	}
	var theirs []byte
	for first := true; ; first = false {
		f, err := s.receiveFrame()
		if err != nil {
			return nil, err
		}
		if first {
			if f.Bits < 0 || f.Bits > maxSubBits || len(l.differ)<<f.Bits > maxAESub {
				return nil, fmt.Errorf("%w: %d further bits of %d buckets", ErrProtocol, f.Bits, len(l.differ))
			}
			l.sub = f.Bits
		}
		theirs = append(theirs, f.Buckets...)
		if len(theirs) > 8*l.subBucketCount() || f.More == (len(theirs) == 8*l.subBucketCount()) || (f.More && len(f.Buckets) == 0) {
			return nil, fmt.Errorf("%w: %d bytes of buckets, want %d", ErrProtocol, len(theirs), 8*l.subBucketCount())
		}
		if !f.More {
			break
		}
	}
	l.subDiffer, mine = make([]byte, (l.subBucketCount()+7)/8), nil
	for i, b := range l.differ {
		mine = s.idx.appendDigests(mine[:0], l.k+l.sub, b<<l.sub, 1<<l.sub)
		for j := range 1 << l.sub {
			n := i<<l.sub | j
			if string(mine[8*j:8*j+8]) != string(theirs[8*n:8*n+8]) {
				l.subDiffer[n/8] |= 1 << (n % 8)
			}
		}
	}
	return l, nil
}

// sendEntries sends the bitmap of the differing second-level buckets, and their entries.
func (s *Session) sendEntries(l *bucketLevels) error {
	var list []entry
	for n, prefix := range l.subBuckets() {
		if !isSet(l.subDiffer, n) {
			continue
		}
		for _, it := range s.idx.bucketItems(l.k+l.sub, prefix) {
			list = append(list, it.entry)
		}
		if len(list) > maxAEEntries {
			break
		}
	}
	cut := len(list) > maxAEEntries
	if cut {
		// Cut between two subjects: the peer can only compare complete subjects.
		end := maxAEEntries
		for end > 0 && list[end-1].Subject == list[end].Subject {
			end--
		}
		list = list[:end]
	}
	f := aeFrame{Differ: l.subDiffer}
	const perFrame = 900 // entries of at most 48 bytes, next to at most 16 KiB of bitmap
	for len(list) > perFrame {
		f.Entries, f.More, list = list[:perFrame], true, list[perFrame:]
		if err := s.sendFrame(f); err != nil {
			return err
		}
		f = aeFrame{}
	}
	f.Entries, f.More, f.Cut = list, false, cut
	return s.sendFrame(f)
}

func (s *Session) receiveEntries(l *bucketLevels) (entries []entry, cut bool, err error) {
	for first := true; ; first = false {
		f, err := s.receiveFrame()
		if err != nil {
			return nil, false, err
		}
		if first {
			if l.subDiffer = f.Differ; len(l.subDiffer) != (l.subBucketCount()+7)/8 {
				return nil, false, fmt.Errorf("%w: bitmap of %d bytes", ErrProtocol, len(l.subDiffer))
			}
		}
		if len(entries)+len(f.Entries) > maxAEEntries || (f.More && len(f.Entries) == 0) {
			return nil, false, fmt.Errorf("%w: too many entries", ErrProtocol)
		}
		entries = append(entries, f.Entries...)
		if !f.More {
			return entries, f.Cut, nil
		}
	}
}

// diffEntries returns the items that the peer lacks and the IDs to request from it. come is the
// most statements that those IDs can stand for. over reports that give was truncated.
func (s *Session) diffEntries(l *bucketLevels, entries []entry, cut bool) (give []indexItem, want []shortID, come int, over bool) {
	slices.SortFunc(entries, entry.compare)
	peer := &index{byID: make(map[shortID]int, len(entries))}
	for i, e := range entries {
		peer.items = append(peer.items, indexItem{entry: e})
		peer.byID[e.ID] = i
		if s.idx.needsEntry(e) {
			want = append(want, e.ID)
			come += e.maxStatements()
		}
	}
	for n, prefix := range l.subBuckets() {
		if !isSet(l.subDiffer, n) {
			continue
		}
		for _, it := range s.idx.bucketItems(l.k+l.sub, prefix) {
			if cut && (len(entries) == 0 || it.Subject > entries[len(entries)-1].Subject) {
				break
			}
			if peer.needsEntry(it.entry) {
				give = append(give, it)
			}
		}
	}
	sortForSending(give)
	if len(give) > maxAEEntries {
		give, over = give[:maxAEEntries], true
	}
	return give, want, come, over
}
