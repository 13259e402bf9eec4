package crdt

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Record is the signed, immutable description of one release of an instance, or of the instance at its deletion.
// The spec alone decides what runs; records let any machine of the owner go back.
type Record struct {
	// Number counts the releases of an instance from 1. Two authors that sign at once may choose the same.
	Number int
	Author stmt.Key  // the owner or delegate that made the release; zero if unknown
	Time   time.Time // by the author's clock; zero if unknown
	Verb   string    // such as "ship"; "" if the record was made afterwards
	// Spec is the whole spec, without its delegates. It has only ID and Owner in an erased record.
	Spec appspec.Spec
	// Secrets are those that the release has changed, or all that the deletion has removed. A delegate's record has none.
	Secrets []SecretChange
	// Kept are the values that an earlier release has replaced, and that the fallback of Spec still needs.
	Kept []KeptSecret
	// AfterFailure means that the release before this one had not passed its trial.
	AfterFailure bool
	Deleted      bool
	// DropsFrom, if not 0, makes nodes drop the signer's earlier records from this number on. Only SignRecord reads it.
	DropsFrom int

	// Signer has signed the record. The owner signs the records of a delegate again before it removes that key.
	Signer stmt.Key
	// Statements are the raw parts of a stored record. Do not modify them.
	Statements [][]byte

	epoch uint64
}

// KeptSecret is an earlier value of a secret.
type KeptSecret struct {
	Name string  `cbor:"name"`
	Env  bool    `cbor:"env,omitempty"`
	Sum  stmt.ID `cbor:"sum,omitzero"`  // as in Secret; zero if the secret did not exist
	Box  []byte  `cbor:"box,omitempty"` // encrypted to the owner; empty if the signer lacked the value
}

// SecretChange is one secret before and after a release.
type SecretChange struct {
	Was KeptSecret `cbor:"was"`
	Now stmt.ID    `cbor:"now,omitzero"` // the sum; zero if the release has removed the secret
}

// recordContent is the encoded form of a Record. Nodes store it without decoding it, so versions cannot disagree
// on whether it is valid.
type recordContent struct {
	Author       stmt.Key       `cbor:"by,omitzero"`
	Millis       int64          `cbor:"at,omitempty"`
	Verb         string         `cbor:"verb,omitempty"`
	Spec         []byte         `cbor:"spec"`
	Secrets      []SecretChange `cbor:"secrets,omitempty"`
	Kept         []KeptSecret   `cbor:"kept,omitempty"`
	AfterFailure bool           `cbor:"failed,omitempty"`
	Turns        appspec.Turns  `cbor:"turns,omitzero"`
}

// EncodeSpec returns all values of a spec and its generation, as a root has them. It omits ID, Owner, Delegates and
// what a View fills. Errors wrap ErrInvalid.
func EncodeSpec(s appspec.Spec) ([]byte, error) {
	ops, err := s.OpsFrom(&appspec.Spec{})
	if err != nil {
		return nil, err
	}
	ops = append(valuesAfter(ops, nil), appspec.Op{Key: appspec.KeyGeneration, Value: stmt.AppendUint(nil, s.Generation)})
	appspec.SortOps(ops)
	out := stmt.AppendMap(nil, len(ops))
	for _, op := range ops {
		out = append(stmt.AppendText(out, op.Key), op.Value...)
	}
	return out, nil
}

// DecodeSpec reads the result of EncodeSpec. Errors wrap ErrInvalid.
func DecodeSpec(raw []byte) (s appspec.Spec, err error) {
	var ops []appspec.Op
	if err = stmt.CheckCanonical(raw); err == nil {
		ops, err = readOps(raw)
	}
	if err != nil {
		return s, fmt.Errorf("%w: spec: %w", stmt.ErrInvalid, err)
	}
	s.SetValues(slices.DeleteFunc(ops, func(op appspec.Op) bool { return appspec.IsNull(op.Value) }))
	return s, nil
}

// SignRecord signs a record of the instance r.Spec.ID, and returns its parts. It ignores Signer and Statements. For a
// deletion, call it after Delete; a record from DeletedRecords with a higher Number replaces the stored one.
// Errors wrap ErrInvalid.
func (a *Author) SignRecord(r Record) (raws [][]byte, err error) {
	c := recordContent{Author: r.Author, Verb: r.Verb, Secrets: r.Secrets, Kept: r.Kept, AfterFailure: r.AfterFailure}
	if r.Deleted {
		c.Turns = r.Spec.Turns
	}
	if !r.Time.IsZero() {
		c.Millis = r.Time.UnixMilli()
	}
	if c.Spec, err = EncodeSpec(r.Spec); err != nil {
		return nil, err
	}
	content, err := stmt.Marshal(c)
	if err != nil {
		return nil, err
	}
	b := recordBody{Sum: sha256.Sum256(content), Deleted: r.Deleted, DropsFrom: uint64(r.DropsFrom)}
	if b.Instance, err = appspec.ParseDocID(r.Spec.ID); err != nil {
		return nil, err
	}
	st := stmt.Statement{Kind: stmt.KindRecord, Network: a.state.network, Author: stmt.KeyOf(a.key), Epoch: r.Spec.Generation, Seq: uint64(r.Number)}
	if st.Author != a.owner {
		b.Owner = a.owner
	}
	if r.Deleted && r.epoch != 0 {
		st.Epoch = r.epoch
	} else if r.Deleted {
		st.Epoch = uint64(a.NumDeletions())
	}
	for data := range slices.Chunk(content, recordPartBytes) {
		b.Part, b.Data = len(raws), data
		if err := b.validate(&st); err != nil {
			return nil, err
		}
		raw, err := stmt.SignBody(a.key, st, b)
		if err != nil {
			return nil, err
		}
		raws = append(raws, raw)
	}
	return raws, nil
}

// LoadRecords adds raw records to what the Author knows. It skips those that do not verify or do not count.
func (a *Author) LoadRecords(raws [][]byte) {
	for _, raw := range raws {
		if st, err := stmt.Verify(raw, a.state.network); err == nil && st.Kind == stmt.KindRecord {
			_, _ = a.state.applyTrusted(st, time.Time{}) // a peer may have other statements than the Author
		}
	}
}

// Records is View.Records for what LoadRecords has added.
func (a *Author) Records(id string) []Record { return a.state.View().Records(a.owner, id) }

// DeletedRecords is View.DeletedRecords for what LoadRecords has added.
func (a *Author) DeletedRecords() []Record { return a.state.View().DeletedRecords(a.owner) }

// Records decodes the stored records of an instance's releases, oldest first. Each signer has up to MaxRecords.
func (v *View) Records(owner stmt.Key, id string) []Record {
	if id == "" {
		return nil
	}
	parts := slices.SortedFunc(slices.Values(v.recordParts(owner, id)), compareAges)
	records := joinRecords(owner, parts)
	slices.Reverse(records)
	return records
}

// DeletedRecords decodes the last records of an owner's deleted instances, newest first.
func (v *View) DeletedRecords(owner stmt.Key) []Record {
	known, _ := v.deleted.get(owner)
	return slices.DeleteFunc(joinRecords(owner, v.recordParts(owner, "")), func(r Record) bool {
		_, lives := v.Instance(r.Spec.ID)
		return (lives || !known.isPartial) && !v.Deleted(owner, r.Spec.ID)
	})
}

// RecordStatements returns the raw records of an instance's releases, or for "" those of the owner's deletions.
func (v *View) RecordStatements(owner stmt.Key, id string) [][]byte {
	return lists.Map(v.recordParts(owner, id), func(p *recordPart) []byte { return p.raw })
}

// RecordOwners returns the owners that have records, sorted.
func (v *View) RecordOwners() (owners []stmt.Key) {
	for owner := range v.records.all() { // any order: sorted below
		owners = append(owners, owner)
	}
	return sortedKeys(owners)
}

func (v *View) recordParts(owner stmt.Key, id string) []*recordPart {
	doc, err := appspec.ParseDocID(id)
	if err != nil && id != "" {
		return nil
	}
	all, _ := v.records.get(owner)
	return lists.Filter(all, func(p *recordPart) bool { return id == "" && p.deleted || !p.deleted && p.doc == doc })
}

// joinRecords decodes each run of parts. It skips a record that is incomplete or unreadable.
func joinRecords(owner stmt.Key, parts []*recordPart) (records []Record) {
	for len(parts) > 0 {
		n := 1
		for n < len(parts) && parts[n].isOfRecord(parts[0]) {
			n++
		}
		if r, ok := joinRecord(owner, parts[:n]); ok {
			records = append(records, r)
		}
		parts = parts[n:]
	}
	return records
}

func joinRecord(owner stmt.Key, parts []*recordPart) (r Record, ok bool) {
	var content []byte
	var raws [][]byte
	for _, p := range parts {
		content, raws = append(content, p.data...), append(raws, p.raw)
	}
	var c recordContent
	first := parts[0]
	if sha256.Sum256(content) != first.sum || stmt.Unmarshal(content, &c) != nil || c.Verb != "" && !stmt.IsLabel(c.Verb) {
		return r, false
	}
	spec, err := DecodeSpec(c.Spec)
	spec.ID, spec.Owner, spec.Turns = first.doc.String(), owner, c.Turns
	if !first.deleted {
		spec.Generation = first.epoch
	}
	r = Record{
		Number: int(first.seq), Author: c.Author, Verb: c.Verb, Spec: spec, Secrets: c.Secrets, Kept: c.Kept, AfterFailure: c.AfterFailure,
		Deleted: first.deleted, Signer: first.author, Statements: raws, epoch: first.epoch,
	}
	if c.Millis > 0 && c.Millis < maxRecordMillis {
		r.Time = time.UnixMilli(c.Millis).UTC()
	}
	if r.Signer != owner { // a delegate speaks only for itself, and cannot change secrets
		r.Author, r.Secrets, r.Kept = r.Signer, nil, nil
	}
	return r, err == nil
}

// maxRecordMillis is in the year 2527. JSON cannot represent every later time.
const maxRecordMillis = 1 << 44
