package download

import (
	"encoding/binary"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/internal/chunks"
)

// The scheduler decides which segment to request from which peer. It uses no sockets and no clock;
// the caller passes the time.
//
// An origin is a peer that has every missing leaf. With only origins, segments are requested in
// file order. When other nodes download the same pack, this node asks an origin only for the
// segments that no other downloader has and that rendezvous hashing assigns to this node. It gets
// the rest from the other downloaders, so the origin sends about one copy in total. A downloader
// that makes no progress loses its share, and a node that waits too long requests any segment.
//
// Nodes that start together do not know each other yet. Until a peer has been polled twice, it is
// therefore asked only for a fraction of the data, at random positions.
const (
	segmentBytes = 2 << 20 // target size of a segment
	segmentMax   = 128     // maximum leaves in a segment
	segmentShare = 32      // minimum segments of a small image
	earlyShare   = 8       // 1/8 of the data may be requested before the second poll

	windowAlone      = 16 << 20 // bytes in flight from one origin
	windowOrigin     = 4 << 20  // the same, when other downloaders share the origin
	windowDownloader = 8 << 20  // bytes in flight from another downloader

	progressTimeout = 2 * time.Second // a downloader without progress for this long loses its share
	graceStart      = time.Second     // wait for other downloaders' segments; halves after each miss
	graceMin        = 20 * time.Millisecond
	requestTimeout  = 3 * time.Second // then a second peer is asked for the segment
)

// segment is a run of leaves that is requested as a unit.
type segment struct {
	part, first, count int
	bytes              int64
	missing            int // leaves not yet written
	requests           int // open requests
	requestedAt        time.Time
}

// remotePeer is a peer that leaves are downloaded from.
type remotePeer struct {
	id         peer.ID
	have       []chunks.Bitmap // by part; nil if the peer has none of it
	isOrigin   bool            // has every missing leaf
	polls      int             // number of bitmap reports
	progressAt time.Time       // when have last grew
	inFlight   int64           // bytes requested and not yet received
	retired    bool
	refused    int // leaves that it announced but did not send
}

// markUnreachable removes p's share of the segments until p reports progress again.
func (p *remotePeer) markUnreachable() { p.progressAt = time.Time{} }

// scheduler is the state of all segments and peers of a transfer. Callers serialise access.
type scheduler struct {
	self       peer.ID
	segments   []segment
	keys       []uint64 // rendezvous key of each segment, the same on every node
	missing    int      // leaves missing in all segments
	total      int64    // bytes of all segments
	early      int64    // bytes requested before the second poll
	cursor     int      // all earlier segments are requested or complete
	peers      map[peer.ID]*remotePeer
	lastLeafAt time.Time // when the last leaf arrived
	grace      time.Duration
	rng        *rand.Rand
}

// newScheduler splits the missing leaves of parts into segments. It skips repeated leaves.
func newScheduler(self peer.ID, parts []*Part, now time.Time, rng *rand.Rand) *scheduler {
	sc := &scheduler{self: self, peers: map[peer.ID]*remotePeer{}, lastLeafAt: now, grace: graceStart, rng: rng}
	for n, p := range parts {
		run := leavesPerSegment(p.Tree)
		for first := 0; first < p.Tree.NumLeaves(); {
			// All nodes use the same boundaries, so that their segments match. Written leaves are
			// trimmed from the ends of a segment.
			end := min(first-first%run+run, p.Tree.NumLeaves())
			s := segment{part: n, first: first}
			for i := first; i < end; i++ {
				if _, again := p.Repeats[i]; again || p.Has(i) {
					if s.count == 0 {
						s.first = i + 1
						continue
					}
					end = i
					break
				}
				_, length := p.Tree.Span(i)
				s.count++
				s.bytes += length
			}
			if s.count > 0 {
				s.missing = s.count
				sc.missing += s.count
				sc.total += s.bytes
				sc.segments = append(sc.segments, s)
				sc.keys = append(sc.keys, segmentKey(p, s.first-s.first%run))
			}
			first = max(end, first+1)
		}
	}
	return sc
}

func leavesPerSegment(t *chunks.Tree) int {
	n := t.NumLeaves()
	off, length := t.Span(n - 1)
	mean := max((off+length)/int64(n), 1)
	return max(1, min(int(segmentBytes/mean), segmentMax, n/segmentShare))
}

func segmentKey(p *Part, first int) uint64 {
	h := fnv.New64a()
	h.Write(p.Root.Bytes())
	h.Write(binary.BigEndian.AppendUint32(nil, uint32(first)))
	return h.Sum64()
}

func rendezvousWeight(key uint64, p peer.ID) uint64 {
	h := fnv.New64a()
	h.Write(binary.BigEndian.AppendUint64(nil, key))
	h.Write([]byte(p))
	x := h.Sum64() // FNV mixes its last bytes poorly, so apply splitmix64's finaliser
	x ^= x >> 30
	x *= 0xbf58476d1ce4e5b9
	x ^= x >> 27
	x *= 0x94d049bb133111eb
	return x ^ x>>31
}

// activeDownloaders returns the other downloaders that made progress recently.
func (sc *scheduler) activeDownloaders(now time.Time) []*remotePeer {
	var out []*remotePeer
	for _, p := range sc.peers {
		if !p.isOrigin && !p.retired && now.Sub(p.progressAt) < progressTimeout {
			out = append(out, p)
		}
	}
	return out
}

// updatePeer records a peer's bitmaps, and whether they cover all incomplete segments.
func (sc *scheduler) updatePeer(p *remotePeer, have []chunks.Bitmap, now time.Time) {
	if len(p.have) == 0 || hasNewLeaves(p.have, have) {
		p.progressAt = now
	}
	p.polls++
	p.have = have
	p.isOrigin = true
	for i := range sc.segments {
		if sc.segments[i].missing > 0 && !sc.hasSegment(p, i) {
			p.isOrigin = false
			break
		}
	}
}

func hasNewLeaves(before, after []chunks.Bitmap) bool {
	for i, b := range after {
		if i >= len(before) || len(before[i]) != len(b) {
			return len(b) > 0
		}
		for j, x := range b {
			if x&^before[i][j] != 0 {
				return true
			}
		}
	}
	return false
}

func (sc *scheduler) hasSegment(p *remotePeer, seg int) bool {
	s := &sc.segments[seg]
	if s.part >= len(p.have) || p.have[s.part] == nil {
		return false
	}
	for i := s.first; i < s.first+s.count; i++ {
		if !p.have[s.part].Has(i) {
			return false
		}
	}
	return true
}

func (sc *scheduler) needsRequest(i int) bool {
	return sc.segments[i].requests == 0 && sc.segments[i].missing > 0
}

// pickSegment chooses the next segment to request from p. It returns false if there is none now.
func (sc *scheduler) pickSegment(p *remotePeer, now time.Time) (int, bool) {
	others := sc.activeDownloaders(now)
	window := int64(windowAlone)
	switch {
	case !p.isOrigin:
		window = windowDownloader
	case len(others) > 0:
		window = windowOrigin
	}
	if p.retired || p.inFlight >= window {
		return 0, false
	}
	var seg int
	var ok bool
	switch {
	case !p.isOrigin:
		seg, ok = sc.pickRarest(p)
	case len(others) == 0 && p.polls < 2:
		seg, ok = sc.pickRandom()
	case len(others) == 0:
		seg, ok = sc.pickInOrder()
	default:
		seg, ok = sc.pickOwnShare(others, now)
	}
	if !ok {
		seg, ok = sc.pickOverdue(p, now)
	}
	if !ok {
		return 0, false
	}
	s := &sc.segments[seg]
	s.requests++
	s.requestedAt = now
	p.inFlight += s.bytes
	return seg, true
}

func (sc *scheduler) pickInOrder() (int, bool) {
	for ; sc.cursor < len(sc.segments); sc.cursor++ {
		if sc.needsRequest(sc.cursor) {
			return sc.cursor, true
		}
	}
	return 0, false
}

// pickRandom returns a random segment, within the limit of earlyShare.
func (sc *scheduler) pickRandom() (int, bool) {
	start := sc.randomIndex()
	for n := range sc.segments {
		i := (start + n) % len(sc.segments)
		if !sc.needsRequest(i) {
			continue
		}
		bytes := sc.segments[i].bytes
		if sc.early > 0 && sc.early+bytes > sc.total/earlyShare {
			return 0, false
		}
		sc.early += bytes
		return i, true
	}
	return 0, false
}

// pickRarest returns the segment of p that the fewest peers have.
func (sc *scheduler) pickRarest(p *remotePeer) (int, bool) {
	best, holders, found := 0, 0, false
	start := sc.randomIndex()
	for n := range sc.segments {
		i := (start + n) % len(sc.segments)
		if !sc.needsRequest(i) || !sc.hasSegment(p, i) {
			continue
		}
		count := lists.CountValues(sc.peers, func(o *remotePeer) bool { return !o.retired && sc.hasSegment(o, i) })
		if !found || count < holders {
			best, holders, found = i, count, true
		}
		if count <= 2 { // only p and the origin: no segment is rarer
			break
		}
	}
	return best, found
}

// pickOwnShare returns a segment that is assigned to this node and that no other downloader has.
// After the grace time without progress, it returns any missing segment.
func (sc *scheduler) pickOwnShare(others []*remotePeer, now time.Time) (int, bool) {
	foreign, found := 0, false
	start := sc.randomIndex()
	for n := range sc.segments {
		i := (start + n) % len(sc.segments)
		if !sc.needsRequest(i) || sc.anyHasSegment(others, i) {
			continue
		}
		if sc.self == "" || sc.assignedPeer(others, i) == sc.self { // a node without an ID cannot compute its share
			return i, true
		}
		foreign, found = i, true
	}
	if !found { // other downloaders have the rest, but may not send it
		foreign, found = sc.pickInOrder()
	}
	if found && now.Sub(sc.lastLeafAt) >= sc.grace {
		sc.grace = max(sc.grace/2, graceMin)
		sc.lastLeafAt = now
		return foreign, true
	}
	return 0, false
}

func (sc *scheduler) anyHasSegment(peers []*remotePeer, seg int) bool {
	return slices.ContainsFunc(peers, func(p *remotePeer) bool { return sc.hasSegment(p, seg) })
}

func (sc *scheduler) assignedPeer(others []*remotePeer, seg int) peer.ID {
	best, top := sc.self, rendezvousWeight(sc.keys[seg], sc.self)
	for _, p := range others {
		if x := rendezvousWeight(sc.keys[seg], p.id); x > top || x == top && p.id > best {
			best, top = p.id, x
		}
	}
	return best
}

// pickOverdue returns a segment that one other peer has failed to send in time.
func (sc *scheduler) pickOverdue(p *remotePeer, now time.Time) (int, bool) {
	for i := range sc.segments {
		s := &sc.segments[i]
		if s.missing > 0 && s.requests == 1 && now.Sub(s.requestedAt) > requestTimeout && sc.hasSegment(p, i) {
			return i, true
		}
	}
	return 0, false
}

func (sc *scheduler) randomIndex() int {
	if len(sc.segments) == 0 {
		return 0
	}
	return sc.rng.IntN(len(sc.segments))
}

// recordLeaf counts a written leaf of a segment. from is nil for bitswap.
func (sc *scheduler) recordLeaf(seg int, from *remotePeer, now time.Time) {
	sc.segments[seg].missing--
	sc.missing--
	sc.lastLeafAt = now
	if from != nil && !from.isOrigin {
		sc.grace = graceStart
	}
}

// closeRequest ends p's request for a segment. An incomplete segment can then be requested again.
func (sc *scheduler) closeRequest(p *remotePeer, seg int) {
	s := &sc.segments[seg]
	s.requests--
	p.inFlight -= s.bytes
	if s.missing > 0 && s.requests == 0 {
		sc.cursor = min(sc.cursor, seg)
	}
}
