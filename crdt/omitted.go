package crdt

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// Limits of the stored omissions.
const (
	omissionLifetime      = 7 * 24 * time.Hour
	omittedName           = "omitted"
	maxOmitted            = 4 << 20  // total bytes of statements
	maxOmittedPerInstance = 64 << 10 // bytes for one instance
	// maxQueuedOmissions is the most omissions that a State queues for its Replica.
	maxQueuedOmissions = 4096
)

// Omission is a change of an instance that a later epoch left out, because the author of the new
// root had not seen it. The change has no effect; its author may want to repeat it.
type Omission struct {
	ID       stmt.ID
	Author   stmt.Key
	Epoch    uint64
	SignedAt int64     // Unix seconds, by its author's clock
	FoundAt  time.Time // by this node's clock
	Root     bool      // it is a root that lost to another root of the same epoch
	Ops      []Op
}

// priorEpochs lists the changes of the earlier epochs, from first to epoch, that a document has
// either included or reported as omitted.
type priorEpochs struct {
	first, epoch uint64
	ids          []priorID
}

// priorID identifies a change by its epoch and the first 8 bytes of its ID.
type priorID struct{ epoch, id uint64 }

// maxPriorIDs limits the IDs kept of epochs before the previous one. They matter after a burst of
// short epochs, while other devices still work on an earlier one.
const maxPriorIDs = 16

func priorOf(id stmt.ID, epoch uint64) priorID {
	return priorID{epoch, binary.BigEndian.Uint64(id[:8])}
}

// wasOmitted reports whether a statement of an older epoch was left out. It reports false if this
// State never had that epoch.
func (p *priorEpochs) wasOmitted(id stmt.ID, epoch uint64) bool {
	return p.epoch != 0 && p.first <= epoch && epoch <= p.epoch && !slices.Contains(p.ids, priorOf(id, epoch)) && len(p.ids) < 4*RerootChanges
}

// closeEpoch reports the changes of d that a new root with these heads leaves out, and returns the
// priorEpochs of the new document.
func (s *State) closeEpoch(d *document, heads []stmt.ID, epoch uint64) priorEpochs {
	p := priorEpochs{first: d.epoch, epoch: d.epoch}
	if old := d.prior; old.epoch != 0 && old.epoch+1 == d.epoch {
		p.first = old.first
		p.ids = append(make([]priorID, 0, len(old.ids)+len(d.order)), old.ids...)
		for len(p.ids) > maxPriorIDs && p.first < d.epoch {
			p.ids = slices.DeleteFunc(p.ids, func(x priorID) bool { return x.epoch == p.first })
			p.first++
		}
	}
	taken := map[stmt.ID]bool{}
	for todo := slices.Clone(heads); len(todo) > 0; {
		id := todo[len(todo)-1]
		todo = todo[:len(todo)-1]
		if c := d.findChange(id); c != nil && !taken[id] {
			todo = append(todo, c.deps...)
		}
		taken[id] = true
	}
	for _, c := range d.order {
		// The old root counts as included, unless it lost to another root of its own epoch.
		if !taken[c.id] && (c != d.root || d.epoch == epoch) {
			s.reportOmission(d.id, c.rec)
		}
		p.ids = append(p.ids, priorOf(c.id, c.epoch))
	}
	return p
}

// omission is an omitted change that a State queues for its Replica.
type omission struct {
	doc DocID
	rec
}

func (s *State) reportOmission(id DocID, r rec) {
	if s.queueOmissions && len(s.omitted) < maxQueuedOmissions {
		s.omitted = append(s.omitted, omission{id, r})
	}
}

// reportLateChange reports a change of an earlier epoch that arrives after the new root.
func (s *State) reportLateChange(d *document, r rec) {
	if d.prior.wasOmitted(r.id, r.epoch) {
		d.prior.ids = append(d.prior.ids, priorOf(r.id, r.epoch))
		s.reportOmission(d.id, r)
	}
}

// storedOmission is an omission as a Replica keeps it, in memory and on disk.
type storedOmission struct {
	_   struct{} `cbor:",toarray"`
	Doc DocID
	At  int64 // Unix seconds
	Raw []byte
	id  stmt.ID
}

// omissions are the most recent omissions, within the limits.
type omissions struct {
	list  []storedOmission // oldest first
	dirty bool
}

func (o *omissions) add(k storedOmission) {
	if slices.ContainsFunc(o.list, func(h storedOmission) bool { return h.id == k.id }) {
		return
	}
	o.list, o.dirty = append(o.list, k), true
	o.trimTo(maxOmittedPerInstance, func(h storedOmission) bool { return h.Doc == k.Doc })
	o.trimTo(maxOmitted, func(storedOmission) bool { return true })
}

// trimTo drops the oldest omissions that match counts, until those total at most most bytes.
func (o *omissions) trimTo(most int, counts func(storedOmission) bool) {
	size := 0
	for _, h := range o.list {
		if counts(h) {
			size += len(h.Raw)
		}
	}
	o.list = slices.DeleteFunc(o.list, func(h storedOmission) bool {
		if !counts(h) || size <= most {
			return false
		}
		size -= len(h.Raw)
		return true
	})
}

// dropExpired drops the omissions that are too old or whose instance is gone.
func (o *omissions) dropExpired(now time.Time, live func(DocID) bool) {
	before := len(o.list)
	o.list = slices.DeleteFunc(o.list, func(h storedOmission) bool {
		return !live(h.Doc) || now.Sub(time.Unix(h.At, 0)) > omissionLifetime
	})
	o.dirty = o.dirty || len(o.list) < before
}

// collectOmissions takes the omissions that the state has queued. The caller holds mu.
func (r *Replica) collectOmissions() {
	for _, x := range r.state.omitted {
		r.omissions.add(storedOmission{Doc: x.doc, At: r.cfg.Now().Unix(), Raw: x.raw, id: x.id})
	}
	r.state.omitted = nil
}

// saveOmissions writes the omissions to disk. They are local and not part of the state, so a
// failure only loses a report. The caller holds mu.
func (r *Replica) saveOmissions() {
	o := &r.omissions
	o.dropExpired(r.cfg.Now(), func(id DocID) bool { return r.state.docs.get(id) != nil })
	if !o.dirty {
		return
	}
	o.dirty = false
	b, err := stmt.Marshal(o.list)
	if err == nil {
		err = writeAtomic(r.fsys, omittedName, func(w io.Writer) error {
			_, err := w.Write(append(binary.LittleEndian.AppendUint32(nil, crc32.Checksum(b, castagnoli)), b...))
			return err
		})
	}
	if err != nil {
		r.cfg.Logger.Warn("cannot save the list of omitted changes; a restart will lose it", "err", err)
	}
}

// loadOmissions reads the saved omissions. It ignores a damaged file.
func (r *Replica) loadOmissions() error {
	b, err := readSmall(r.fsys, omittedName, 2*maxOmitted)
	if err != nil {
		return fmt.Errorf("read %s: %w", omittedName, err)
	}
	list, err := decodeOmitted(b, r.cfg.Network)
	if err != nil {
		r.cfg.Logger.Warn("cannot read the saved list of omitted changes; starting without it", "err", err)
	}
	r.omissions.list = list
	return nil
}

func decodeOmitted(b []byte, network stmt.NetworkID) (list []storedOmission, err error) {
	if len(b) == 0 {
		return nil, nil
	}
	if len(b) < 4 || crc32.Checksum(b[4:], castagnoli) != binary.LittleEndian.Uint32(b) {
		return nil, fmt.Errorf("%s is damaged", omittedName)
	}
	if err := stmt.Unmarshal(b[4:], &list); err != nil {
		return nil, fmt.Errorf("%s: %w", omittedName, err)
	}
	for i := range list {
		st, err := stmt.Peek(list[i].Raw, network)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", omittedName, err)
		}
		list[i].id = st.ID
	}
	return list, nil
}

// Omitted returns the omitted changes of an instance that this node has seen in the last seven
// days, oldest first. Other nodes may know others.
func (r *Replica) Omitted(instance string) []Omission {
	id, err := ParseDocID(instance)
	if err != nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []Omission
	for _, h := range r.omissions.list {
		if h.Doc != id {
			continue
		}
		st, err := stmt.Peek(h.Raw, r.cfg.Network) // the signature was verified on arrival
		if err != nil {
			continue
		}
		if b, c, err := decodeSpec(st); err == nil {
			out = append(out, Omission{
				ID: st.ID, Author: st.Author, Epoch: st.Epoch, SignedAt: st.Time, FoundAt: time.Unix(h.At, 0), Root: b.isRoot(), Ops: c.Ops,
			})
		}
	}
	return out
}

// OmittedInstances returns the number of omitted changes by instance ID.
func (r *Replica) OmittedInstances() map[string]int {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := map[string]int{}
	for _, h := range r.omissions.list {
		out[h.Doc.String()]++
	}
	return out
}
