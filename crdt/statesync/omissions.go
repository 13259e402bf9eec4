package statesync

import (
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Limits of the stored omissions.
const (
	omissionLifetime      = 7 * 24 * time.Hour
	omittedName           = "omitted"
	maxOmitted            = 4 << 20  // total bytes of statements
	maxOmittedPerInstance = 64 << 10 // bytes for one instance
)

// storedOmission is an omission as a Replica keeps it, in memory and on disk.
type storedOmission struct {
	_   struct{} `cbor:",toarray"`
	Doc appspec.DocID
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
func (o *omissions) dropExpired(now time.Time, live func(appspec.DocID) bool) {
	before := len(o.list)
	o.list = slices.DeleteFunc(o.list, func(h storedOmission) bool {
		return !live(h.Doc) || now.Sub(time.Unix(h.At, 0)) > omissionLifetime
	})
	o.dirty = o.dirty || len(o.list) < before
}

// collectOmissions takes the omissions that the state has queued. The caller holds mu.
func (r *Replica) collectOmissions() {
	for _, x := range r.state.TakeOmissions() {
		r.omissions.add(storedOmission{Doc: x.Doc, At: r.cfg.Now().Unix(), Raw: x.Raw, id: x.ID})
	}
}

// saveOmissions writes the omissions to disk. They are local and not part of the state, so a
// failure only loses a report. The caller holds mu.
func (r *Replica) saveOmissions() {
	o := &r.omissions
	o.dropExpired(r.cfg.Now(), r.state.HasDocument)
	if !o.dirty {
		return
	}
	o.dirty = false
	b, err := encodeChecked(o.list)
	if err == nil {
		err = replaceFile(r.fsys, omittedName, b)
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
	if err := unmarshalChecked(omittedName, b, &list); err != nil {
		return nil, err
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
func (r *Replica) Omitted(instance string) []crdt.Omission {
	id, err := appspec.ParseDocID(instance)
	if err != nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []crdt.Omission
	for _, h := range r.omissions.list {
		if h.Doc != id {
			continue
		}
		st, err := stmt.Peek(h.Raw, r.cfg.Network) // the signature was verified on arrival
		if err != nil {
			continue
		}
		if o, err := crdt.OmissionOf(st, time.Unix(h.At, 0)); err == nil {
			out = append(out, o)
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
