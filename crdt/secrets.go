package crdt

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Limits on the secrets of one instance.
const (
	// AwaitsSecrets starts the reason of a claim whose node lacks the instance's secrets. The claim omits
	// the code that this text implies.
	AwaitsSecrets = "waits for its secrets"
	// MaxSecretValue is the largest value of a secret in bytes.
	MaxSecretValue = 4 << 10
	// MaxRecipients is the most nodes that a secret is encrypted to, besides its owner.
	MaxRecipients = 8
	// maxSecretNames is the most names stored for one instance, including removed ones.
	maxSecretNames = 2 * appspec.MaxSecrets
	// maxOwnerSecrets is the most names that one owner may have, including removed ones.
	maxOwnerSecrets = 1024
	maxSecretBox    = 6 << 10
)

// Secret is one published secret of an instance. Everybody sees that it exists; only the recipients
// and the owner can decrypt it.
type Secret struct {
	Name string // see SecretName
	Env  bool   // the entrypoint also gets it as an environment variable
	// Sum lets a recipient check that a value is the owner's (see package seal).
	Sum [32]byte
	// Box is the encrypted value. It is shared: do not modify it.
	Box []byte
	// To are the nodes that it is encrypted to, sorted. The owner is not listed.
	To []stmt.Key
	// SetAt is when the owner set the value, in Unix seconds, by the owner's clock. New recipients
	// do not change it.
	SetAt int64
}

// secretBody is the body of a secret statement, a register that the instance's owner writes. If
// Gone is set, it is a tombstone.
type secretBody struct {
	Device  stmt.Key   `cbor:"dev"`
	Counter uint64     `cbor:"ctr"`
	Name    string     `cbor:"name"`
	Box     []byte     `cbor:"box,omitempty"`
	Sum     stmt.ID    `cbor:"sum,omitzero"`
	To      []stmt.Key `cbor:"to,omitempty"`
	Env     bool       `cbor:"env,omitempty"`
	Gone    bool       `cbor:"gone,omitempty"`
}

type secretReg struct {
	rec
	gone   bool
	secret Secret
}

func decodeSecret(st *stmt.Statement) (*secretBody, error) {
	b, err := unmarshalBody[secretBody](st)
	if err != nil {
		return nil, err
	}
	return b, b.validate()
}

func (b *secretBody) validate() error {
	switch {
	case !appspec.SecretName(b.Name):
		return fmt.Errorf("%w: secret name %.80q", stmt.ErrInvalid, b.Name)
	case b.Gone && (len(b.Box) > 0 || b.Sum != stmt.ID{} || len(b.To) > 0 || b.Env):
		return fmt.Errorf("%w: secret %s is removed and has a value", stmt.ErrInvalid, b.Name)
	case !b.Gone && (len(b.Box) == 0 || len(b.Box) > maxSecretBox || b.Sum == stmt.ID{}):
		return fmt.Errorf("%w: secret %s with a box of %d bytes", stmt.ErrInvalid, b.Name, len(b.Box))
	case len(b.To) > MaxRecipients:
		return fmt.Errorf("%w: secret %s for %d nodes", stmt.ErrInvalid, b.Name, len(b.To))
	}
	for i, k := range b.To {
		if k.IsZero() || i > 0 && b.To[i-1].Compare(k) >= 0 {
			return fmt.Errorf("%w: recipients of secret %s out of order or repeated", stmt.ErrInvalid, b.Name)
		}
	}
	return nil
}

func (b *secretBody) instanceID(author stmt.Key) appspec.DocID {
	return appspec.InstanceID(author, b.Device, b.Counter)
}

// precheckSecret refuses a statement that does not supersede the stored one.
func (s *State) precheckSecret(st *stmt.Statement) error {
	b, err := decodeSecret(st)
	if err != nil {
		return err
	}
	if old := s.secrets[b.instanceID(st.Author)][b.Name]; old != nil && !recOf(st).supersedes(old.rec) {
		return fmt.Errorf("%w: secret %s of %s", ErrStale, b.Name, st.Author)
	}
	return nil
}

// applySecret stores a secret. It stays pending until the instance's document is stored, which
// limits the number of secrets.
func (s *State) applySecret(st *stmt.Statement, read *Decoded) (bool, error) {
	b := read.secret
	id := b.instanceID(st.Author)
	if s.owners[st.Author].isDeleted(id, b.Counter) {
		return false, fmt.Errorf("%w: instance %s is deleted", ErrStale, id)
	}
	if s.docs.get(id) == nil {
		s.pending.add(waitDoc(id), st, false)
		return false, fmt.Errorf("%w: secret %s of %s", ErrPending, b.Name, id)
	}
	r := recOf(st)
	if old := s.secrets[id][b.Name]; old != nil {
		if !r.supersedes(old.rec) {
			return false, fmt.Errorf("%w: secret %s of %s", ErrStale, b.Name, id)
		}
		s.ids.drop(old.id)
	} else if err := s.makeSecretRoom(st.Author, id, b.Name); err != nil {
		return false, err
	}
	s.writableSecrets(id)[b.Name] = &secretReg{rec: r, gone: b.Gone, secret: Secret{
		Name: b.Name, Env: b.Env, Sum: b.Sum, Box: b.Box, To: b.To, SetAt: st.Time,
	}}
	s.dirtyInst[id] = struct{}{}
	return true, nil
}

// makeSecretRoom enforces the limits on names. It keeps the lowest names, so all replicas agree
// regardless of arrival order. An evicted name never returns, because names are only ever added.
func (s *State) makeSecretRoom(owner stmt.Key, id appspec.DocID, name string) error {
	if held := s.secrets[id]; len(held) >= maxSecretNames {
		last := lastSecret(held)
		if name > last {
			return fmt.Errorf("%w: %d names of secrets of %s", ErrQuota, maxSecretNames, id)
		}
		s.dropSecret(id, last)
		return nil
	}
	total, highest := 0, appspec.DocID{}
	for d := range s.docsOf[owner] { // any order: a sum and the highest
		if n := len(s.secrets[d]); n > 0 {
			total += n
			if compareDocs(d, highest) > 0 {
				highest = d
			}
		}
	}
	if total < maxStoredSecrets {
		return nil
	}
	last := lastSecret(s.secrets[highest])
	if c := compareDocs(id, highest); c > 0 || c == 0 && name > last {
		return fmt.Errorf("%w: %d names of secrets of %s", ErrQuota, maxStoredSecrets, owner)
	}
	s.dropSecret(highest, last)
	return nil
}

func lastSecret(held map[string]*secretReg) string {
	return slices.Max(slices.Collect(maps.Keys(held)))
}

func (s *State) dropSecret(id appspec.DocID, name string) {
	s.ids.drop(s.secrets[id][name].id)
	held := s.writableSecrets(id)
	delete(held, name)
	if len(held) == 0 {
		delete(s.secrets, id)
	}
	s.dirtyInst[id] = struct{}{}
}

func (s *State) dropSecrets(id appspec.DocID) {
	for _, r := range s.secrets[id] { // any order: all are dropped
		s.ids.drop(r.id)
	}
	delete(s.secrets, id)
}

// storedSecrets returns an instance's secret registers, including tombstones, sorted by name.
func (s *State) storedSecrets(id appspec.DocID) []*secretReg {
	out := make([]*secretReg, 0, len(s.secrets[id]))
	for _, r := range s.secrets[id] { // any order: sorted below
		out = append(out, r)
	}
	slices.SortFunc(out, func(a, b *secretReg) int { return strings.Compare(a.secret.Name, b.secret.Name) })
	return out
}

// secretStatements returns the raw form of storedSecrets.
func (s *State) secretStatements(id appspec.DocID) [][]byte {
	return lists.Map(s.storedSecrets(id), func(r *secretReg) []byte { return r.raw })
}

// secretsOf returns an instance's secrets within MaxSecrets, and its former ones. Both are sorted by name.
func (s *State) secretsOf(id appspec.DocID, spec *appspec.Spec) (current, former []Secret) {
	for _, r := range s.storedSecrets(id) {
		switch {
		case r.gone:
		case spec.IsConfidential() && IsFormerSecretName(r.secret.Name):
			former = append(former, r.secret)
		case len(current) < appspec.MaxSecrets:
			current = append(current, r.secret)
		}
	}
	return current, former
}

func (s *State) indexSecrets(x *indexer) {
	for id, held := range s.secrets { // any order: the index is sorted
		for name, r := range held { // any order: the index is sorted
			x.listStatement(r.rec, classRegister, rankSecret, stmt.KindSecret, id[:], []byte(name))
		}
	}
}

// Secrets returns the secrets of the live instance id, sorted by name.
func (v *View) Secrets(id string) []Secret {
	if iv, ok := v.insts.get(id); ok {
		return iv.secrets
	}
	return nil
}

// Secrets returns the secrets of instance id that this Author knows.
func (a *Author) Secrets(id string) []Secret { return a.state.View().Secrets(id) }

// HasRoomForSecrets reports whether these secrets of instance id fit in the owner's limit.
func (a *Author) HasRoomForSecrets(id string, secrets []Secret) bool {
	doc, err := appspec.ParseDocID(id)
	added := lists.Count(secrets, func(c Secret) bool { return a.state.secrets[doc][c.Name] == nil })
	return err == nil && (added == 0 || a.state.countSecrets(a.owner)+added <= maxOwnerSecrets)
}

// countSecrets includes removed ones.
func (s *State) countSecrets(owner stmt.Key) (total int) {
	for d := range s.docsOf[owner] { // any order: a sum
		total += len(s.secrets[d])
	}
	return total
}

// SetSecret adds or replaces a secret of instance id. It ignores SetAt. Errors wrap ErrNotFound,
// ErrInvalid, ErrQuota or stmt.ErrTooLarge.
func (a *Author) SetSecret(id string, c Secret) (raws [][]byte, err error) {
	if err := a.requireOwnerKey(); err != nil {
		return nil, err
	}
	raws, err = a.signSecret(id, secretBody{Name: c.Name, Box: c.Box, Sum: c.Sum, To: sortedKeys(c.To), Env: c.Env})
	if err != nil {
		return nil, fmt.Errorf("set secret %.80s of %s: %w", c.Name, id, err)
	}
	return raws, nil
}

// RemoveSecret removes a secret. Errors wrap ErrNoSecret, ErrNotFound or ErrNotOwner.
func (a *Author) RemoveSecret(id, name string) (raws [][]byte, err error) {
	if err := a.requireOwnerKey(); err != nil {
		return nil, err
	}
	doc, err := appspec.ParseDocID(id)
	if err == nil && (a.state.secrets[doc][name] == nil || a.state.secrets[doc][name].gone) {
		err = ErrNoSecret
	}
	if err == nil {
		raws, err = a.signSecret(id, secretBody{Name: name, Gone: true})
	}
	if err != nil {
		return nil, fmt.Errorf("remove secret %.80s of %s: %w", name, id, err)
	}
	return raws, nil
}

func (a *Author) signSecret(id string, b secretBody) ([][]byte, error) {
	spec, ok := a.state.View().Instance(id)
	if !ok || spec.Owner != a.owner {
		return nil, ErrNotFound
	}
	doc, err := appspec.ParseDocID(id)
	if err != nil {
		return nil, err
	}
	d := a.state.docs.get(doc)
	b.Device, b.Counter = d.device, d.counter
	if err := cmp.Or(b.validate(), checkRecipients(&spec, &b)); err != nil {
		return nil, err
	}
	held := a.state.secrets[doc]
	old := held[b.Name]
	isFormer := spec.IsConfidential() && IsFormerSecretName(b.Name)
	switch live, _ := a.state.secretsOf(doc, &spec); {
	case !b.Gone && (old == nil || old.gone) && len(live) >= appspec.MaxSecrets && !isFormer:
		return nil, fmt.Errorf("%w: %d secrets", ErrQuota, appspec.MaxSecrets)
	case old == nil && len(held) >= maxSecretNames:
		return nil, fmt.Errorf("%w: the instance has used %d secret names, including removed ones", ErrQuota, maxSecretNames)
	case old == nil && a.state.countSecrets(a.owner) >= maxOwnerSecrets:
		return nil, errOwnerSecrets
	}
	st := stmt.Statement{Kind: stmt.KindSecret, Network: a.state.network, Seq: 1, Time: a.Now().Unix()}
	if old != nil {
		st.Epoch, st.Seq = old.epoch, old.seq+1
		if !b.Gone && old.secret.Sum == b.Sum { // an owner must not take new recipients for a new value
			st.Time = old.secret.SetAt
		}
	}
	raw, err := stmt.SignBody(a.key, st, b)
	if err != nil {
		return nil, err
	}
	return [][]byte{raw}, a.applyOwn(raw)
}
