package crdt

import (
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"
	"unsafe"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/codes"
)

// Claim is a node's statement that it runs one slot of an instance. It is a register that only Node
// may write, and at most MaxClaim bytes when encoded.
type Claim struct {
	Node     stmt.Key
	Instance string
	// Owner is the instance's owner. A claim with the wrong owner does not count. SetClaims fills
	// it if it is zero.
	Owner      stmt.Key
	Slot       int    // 0…MaxReplicas-1
	Generation uint64 // of two claims the higher (Generation, Node) wins
	Phase      ClaimPhase
	Ready      bool
	Reason     string // one line for display; at most 256 bytes are published
	Pack       string // CID of the pack that the node runs or fetches
	Address    string
	Address6   string
	MeshKey    string
	SSHHostKey string // "ssh-ed25519 AAAA…", as the guest reports it
	Endpoint   string
	Accel      string
	Kernel     string // the version of the package with the guest's kernel; may be ""
	// SpecGeneration is the Spec.Generation this claim has acted on.
	SpecGeneration uint64
	StartedAt      int64 // Unix seconds, 0 = not yet
	ReadyAt        int64 // Unix seconds, 0 = not yet
	// Epoch (the boot epoch) and Seq are the version of the register. The Replica fills them.
	Epoch, Seq uint64
	// Explicit is the code of Reason where the text does not imply it, and zero otherwise. Use Why and
	// SetReason.
	Explicit codes.Why
	Release  ReleaseState
	// Home has the slot's mesh addresses. It is zero if they are Address and Address6, which derive
	// from Node.
	Home Home
	// Follows is true if the guest knows Home, and so follows its peers when they move. A stored claim may lack it, and
	// version bac285a6 starts no VM beside another while one of the owner's running guests lacks it.
	Follows bool
	// CopyOnly is true if the node runs no replica, and only publishes Copy. The register is then no
	// claim: of its other fields, only Node, Instance, Owner, Slot, Epoch and Seq count.
	CopyOnly bool
	// Copy is the node's part in the slot's data, or nil.
	Copy *Copy
	Move MoveResult
	// MeshKeyProof is a confidential guest's signature of MeshKey, in base64 without padding. A View has no
	// MeshKey for such a guest without it.
	MeshKeyProof string
	// Disk is the size of the replica's disk and volumes in bytes, which can differ from the spec's. It is 0 if the
	// owner has no quota of disk, or the VM does not exist yet. A stored claim may lack it.
	Disk uint64
	// Asleep means that the VM has ended, and that its memory is saved. WokenBy tells people what ended its last sleep.
	Asleep  bool
	WokenBy string
	// Written is what the replica has on its disk, outside its volumes.
	Written codes.Written
}

// Why returns the code of the claim's reason, from a node of any version. It is zero without a reason.
func (c Claim) Why() codes.Why { return c.Explicit.Or(c.Reason) }

// SetReason sets the reason and its code. A zero code means the one that the text implies.
func (c *Claim) SetReason(why codes.Why, text string) {
	c.Reason, c.Explicit = text, why
	if why.Code == "" || text == "" || why == codes.FromText(text) {
		c.Explicit = codes.Why{}
	}
}

// ClaimPhase is a node's progress with a slot that it claims.
type ClaimPhase string

// The phases of a claim, in their usual order.
const (
	ClaimClaimed   ClaimPhase = "claimed"
	ClaimFetching  ClaimPhase = "fetching"
	ClaimLaunching ClaimPhase = "launching"
	ClaimRunning   ClaimPhase = "running"
	ClaimUnhealthy ClaimPhase = "unhealthy"
	ClaimDraining  ClaimPhase = "draining"
	ClaimStopped   ClaimPhase = "stopped"
	ClaimFailed    ClaimPhase = "failed"
)

// Limits of claims.
const (
	// MaxClaim is the largest body of a claim in bytes.
	MaxClaim = 1 << 10
	// MaxClaimsPerNode is how many claim registers one node may have. A tombstone counts until its
	// instance is deleted or the node raises its floor above it.
	MaxClaimsPerNode = 4096
	// MaxGeneration is the largest Claim.Generation, so that the next one cannot overflow.
	MaxGeneration = appspec.MaxCounter
	// Limits of the texts in a claim, in bytes. Some texts come from the guest, so an oversized claim
	// is shrunk instead of refused, starting with the reason.
	maxReason    = 256
	maxClaimText = 256
)

// claimBody is the body of a claim statement. If Gone is set, it is a tombstone and the fields
// after Gone are ignored, except Copy.
type claimBody struct {
	Instance       appspec.DocID `cbor:"inst"`
	Slot           int           `cbor:"slot"`
	Owner          stmt.Key      `cbor:"owner"`
	Gone           bool          `cbor:"gone,omitempty"`
	Generation     uint64        `cbor:"gen,omitempty"`
	Phase          sharedText    `cbor:"phase,omitempty"`
	Ready          bool          `cbor:"ready,omitempty"`
	Reason         sharedText    `cbor:"reason,omitempty"`
	Code           claimCode     `cbor:"code,omitzero"`
	Pack           sharedText    `cbor:"pack,omitempty"`
	Address        sharedText    `cbor:"addr,omitempty"`
	Address6       sharedText    `cbor:"addr6,omitempty"`
	MeshKey        sharedText    `cbor:"mesh,omitempty"`
	SSHHostKey     sharedText    `cbor:"ssh,omitempty"`
	Endpoint       sharedText    `cbor:"endpoint,omitempty"`
	Accel          sharedText    `cbor:"accel,omitempty"`
	Kernel         sharedText    `cbor:"kernel,omitempty"`
	SpecGeneration uint64        `cbor:"specgen,omitempty"`
	StartedAt      int64         `cbor:"started,omitempty"`
	ReadyAt        int64         `cbor:"readyat,omitempty"`
	Home           claimHome     `cbor:"home,omitzero"`
	Follows        claimFlag     `cbor:"follows,omitempty"`
	MeshKeyProof   claimText     `cbor:"meshproof,omitempty"`
	Disk           claimDisk     `cbor:"disk,omitempty"`
	Asleep         claimFlag     `cbor:"asleep,omitempty"`
	WokenBy        claimText     `cbor:"woken,omitempty"`
	Written        claimText     `cbor:"wrote,omitempty"`

	Release claimRelease `cbor:"release,omitzero"`
	Copy    *claimCopy   `cbor:"copy,omitempty"`
	Move    claimMove    `cbor:"move,omitzero"`
}

// claimCode is the code of a claim whose reason does not imply it.
type claimCode struct {
	Code     codes.Code `cbor:"name"`
	ExitCode int        `cbor:"exit,omitempty"`
}

// UnmarshalCBOR reads a value of another shape as no code. The format allows any value here, so version
// bac285a6 relays such a claim, and refusing it would count as that node's offence.
func (c *claimCode) UnmarshalCBOR(b []byte) error {
	type plain claimCode
	if stmt.Unmarshal(b, (*plain)(c)) != nil {
		*c = claimCode{}
	}
	return nil
}

// claimDisk is Claim.Disk in a claim.
type claimDisk uint64

// maxClaimDisk is the size of the largest disk and the largest volumes together.
const maxClaimDisk = 1 << 47

// UnmarshalCBOR reads another type or an impossible size as unknown; see claimCode.
func (d *claimDisk) UnmarshalCBOR(b []byte) error {
	if stmt.Unmarshal(b, (*uint64)(d)) != nil || *d > maxClaimDisk {
		*d = 0
	}
	return nil
}

// claimKey identifies a claim register. It includes the owner, because an owner's deletion drops
// the claims that name it. A claim with a false owner must not displace a true one before that.
type claimKey struct {
	node  stmt.Key
	doc   appspec.DocID
	owner stmt.Key
	slot  int
}

func EncodeClaim(c Claim, gone bool) ([]byte, error) {
	doc, err := appspec.ParseDocID(c.Instance)
	if err != nil {
		return nil, err
	}
	gone = gone || c.CopyOnly
	b := claimBody{Instance: doc, Slot: c.Slot, Owner: c.Owner, Gone: gone}
	if !gone {
		b = claimBody{
			Instance: doc, Slot: c.Slot, Owner: c.Owner, Generation: c.Generation, Phase: sharedText(c.Phase),
			Ready: c.Ready, Reason: sharedText(cutReason(c.Reason, maxReason)), Pack: textOrEmpty(c.Pack), Address: textOrEmpty(c.Address),
			Address6: textOrEmpty(c.Address6), MeshKey: textOrEmpty(c.MeshKey), SSHHostKey: textOrEmpty(c.SSHHostKey),
			Endpoint: textOrEmpty(c.Endpoint), Accel: textOrEmpty(c.Accel), Kernel: textOrEmpty(c.Kernel),
			SpecGeneration: c.SpecGeneration, StartedAt: c.StartedAt, ReadyAt: c.ReadyAt, Release: c.Release.encode(),
			Home: claimHome{c.Home.Node, textOrEmpty(c.Home.Address), textOrEmpty(c.Home.Address6)}, Follows: claimFlag(c.Follows),
			Move: c.Move.encode(), MeshKeyProof: claimText(textOrEmpty(c.MeshKeyProof)), Disk: claimDisk(c.Disk),
			Asleep: claimFlag(c.Asleep), WokenBy: claimText(cutText(c.WokenBy, 2*shortText)), Written: claimText(c.Written.OrUnknown()),
		}
	}
	if !gone || c.CopyOnly {
		b.Copy = c.Copy.encode(c.Node)
	}
	why := c.Why()
	if !gone && why != codes.FromText(string(b.Reason)) {
		b.Code = claimCode(why)
	}
	out, err := stmt.Marshal(b)
	if err == nil && len(out) > MaxClaim && b.Reason != "" { // a shorter text may no longer imply the code
		b.Code = claimCode(why)
		out, err = stmt.Marshal(b)
	}
	for err == nil && len(out) > MaxClaim && b.shrink(len(out)) {
		out, err = stmt.Marshal(b)
	}
	if over := len(out) - MaxClaim; err == nil && over > 0 && b.Reason != "" {
		b.Reason = sharedText(cutReason(string(b.Reason), max(len(b.Reason)-over, 0)))
		out, err = stmt.Marshal(b)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", stmt.ErrInvalid, err)
	}
	if len(out) > MaxClaim || c.Slot < 0 || c.Slot >= appspec.MaxReplicas || c.Owner.IsZero() {
		return nil, fmt.Errorf("%w: claim of %d bytes on slot %d", stmt.ErrInvalid, len(out), c.Slot)
	}
	return out, nil
}

// textOrEmpty returns s, or "" if s is too long or invalid. A truncated key or address would be
// worse than none.
func textOrEmpty(s string) sharedText {
	if len(s) > maxClaimText || !utf8.ValidString(s) {
		return ""
	}
	return sharedText(s)
}

func decodeClaim(st *stmt.Statement) (*claimBody, error) {
	if len(st.Body) > MaxClaim {
		return nil, fmt.Errorf("%w: claim of %d bytes", stmt.ErrInvalid, len(st.Body))
	}
	b, err := unmarshalBody[claimBody](st)
	if err != nil {
		return nil, err
	}
	if b.Slot < 0 || b.Slot >= appspec.MaxReplicas || b.Owner.IsZero() || b.Generation > MaxGeneration {
		return nil, fmt.Errorf("%w: claim on slot %d with generation %d", stmt.ErrInvalid, b.Slot, b.Generation)
	}
	return b, nil
}

func (b *claimBody) toClaim(r rec) Claim {
	if b.Gone {
		return Claim{
			Node: r.author, Instance: b.Instance.String(), Owner: b.Owner, Slot: b.Slot, Epoch: r.epoch, Seq: r.seq,
			CopyOnly: true, Copy: b.Copy.toCopy(r.author),
		}
	}
	c := Claim{
		Node: r.author, Instance: b.Instance.String(), Owner: b.Owner, Slot: b.Slot, Generation: b.Generation,
		Phase: ClaimPhase(b.Phase), Ready: b.Ready, Reason: string(b.Reason), Pack: string(b.Pack), Address: string(b.Address),
		Address6: string(b.Address6), MeshKey: string(b.MeshKey), SSHHostKey: string(b.SSHHostKey), Endpoint: string(b.Endpoint),
		Accel: string(b.Accel), Kernel: string(b.Kernel), SpecGeneration: b.SpecGeneration, StartedAt: b.StartedAt, ReadyAt: b.ReadyAt,
		Home: Home{b.Home.Node, string(b.Home.Address), string(b.Home.Address6)}, Follows: bool(b.Follows),
		Epoch: r.epoch, Seq: r.seq, Release: ReleaseState(b.Release), Copy: b.Copy.toCopy(r.author), Move: MoveResult(b.Move),
		MeshKeyProof: string(b.MeshKeyProof), Disk: uint64(b.Disk), Asleep: bool(b.Asleep), WokenBy: string(b.WokenBy),
		Written: codes.Written(b.Written).OrUnknown(),
	}
	if b.Code.Code != "" {
		c.SetReason(codes.Why(b.Code).Or(c.Reason), c.Reason)
	}
	return c
}

// cutReason is cutText for a text that people read.
func cutReason(s string, n int) string { return clip.KeepStart(strings.ToValidUTF8(s, "?"), n) }

// cutText returns s as valid UTF-8 of at most n bytes.
func cutText(s string, n int) string {
	s = strings.ToValidUTF8(s, "?")
	if len(s) <= n {
		return s
	}
	for n > 0 && s[n]&0xc0 == 0x80 {
		n--
	}
	return s[:n]
}

// sharedText is a string that points into the statement it was decoded from. A State
// keeps its statements anyway, so a copy would store the texts of all claims twice.
// Decode it only from bytes that never change, as [stmt.Peek] requires of a statement.
type sharedText string

// UnmarshalCBOR accepts exactly the values that a string accepts. It relies on
// [stmt.Unmarshal], which passes a part of its input after checking that all is canonical.
func (t *sharedText) UnmarshalCBOR(b []byte) error {
	const (
		shortText = 0x60 // plus a length below 24
		byteText  = 0x78 // a length of one byte follows
	)
	switch {
	case len(b) > 1 && b[0] > shortText && b[0] < byteText:
		b = b[1:]
	case len(b) > 2 && b[0] == byteText:
		b = b[2:]
	default: // empty, longer than 255 bytes, or not a text
		return stmt.Unmarshal(b, (*string)(t))
	}
	*t = sharedText(unsafe.String(&b[0], len(b)))
	return nil
}

// claimReg is a stored claim. Claims make up most of a large state, so it keeps only the bytes,
// which are decoded again for each View that needs them.
type claimReg struct {
	rec
	key     claimKey
	gone    bool
	moved   bool // its home is another node
	hasCopy bool // possible also if it is gone
}

// isTombstone reports whether the register has neither a claim nor a Copy.
func (c *claimReg) isTombstone() bool { return c.gone && !c.hasCopy }

// claimList has the claims of one node or on one instance, in any order. A linear search is cheap
// next to a signature check.
type claimList []*claimReg

func (l claimList) indexOf(k claimKey) int {
	return slices.IndexFunc(l, func(c *claimReg) bool { return c.key == k })
}

// findClaim returns the claim register with that key, or nil.
func (s *State) findClaim(k claimKey) *claimReg {
	l := s.byDoc.get(k.doc)
	if of := s.byNode.get(k.node); len(of) < len(l) {
		l = of
	}
	if i := l.indexOf(k); i >= 0 {
		return l[i]
	}
	return nil
}

// withClaim adds or replaces a claim. It may modify l.
func (l claimList) withClaim(c *claimReg) claimList {
	if i := l.indexOf(c.key); i >= 0 {
		l[i] = c
		return l
	}
	return append(l, c)
}

// withoutClaim removes a claim. It may modify l.
func (l claimList) withoutClaim(k claimKey) claimList {
	if i := l.indexOf(k); i >= 0 {
		last := len(l) - 1
		l[i], l[last] = l[last], nil
		l = l[:last]
	}
	return l
}

// toClaim decodes the statement. That cannot fail, because it was decoded on arrival.
func (c *claimReg) toClaim() Claim {
	st, err := stmt.Reread(c.raw)
	if err != nil {
		return Claim{}
	}
	b, err := decodeClaim(st)
	if err != nil {
		return Claim{}
	}
	return b.toClaim(c.rec)
}

func (s *State) applyClaim(st *stmt.Statement, read *Decoded) (bool, error) {
	b := read.claim
	if o := s.owners[b.Owner]; o != nil && o.dead[b.Instance] {
		return false, fmt.Errorf("%w: claim on deleted instance %s", ErrStale, b.Instance)
	}
	k := claimKey{st.Author, b.Instance, b.Owner, b.Slot}
	r := recOf(st)
	if err := s.checkNotForgotten(r); err != nil {
		return false, err
	}
	s.Remember(st.Author)
	if n := s.nodes.get(st.Author); n != nil && r.isBefore(n.floor) {
		return false, fmt.Errorf("%w: claim of %s below its floor", ErrStale, st.Author)
	}
	if old := s.findClaim(k); old != nil {
		if err := s.checkNewer(st.Kind, r, old.rec, true); err != nil {
			return false, err
		}
		s.ids.drop(old.id)
	} else if err := s.makeClaimRoom(k); err != nil {
		return false, err
	}
	c := &claimReg{rec: r, key: k, gone: b.Gone, hasCopy: b.Copy.isSet(), moved: !b.Home.Node.IsZero() && b.Home.Node != k.node}
	s.byNode.set(k.node, s.writableClaims(s.byNode.get(k.node)).withClaim(c))
	s.byDoc.set(k.doc, s.writableClaims(s.byDoc.get(k.doc)).withClaim(c))
	s.dirtyNode[st.Author] = struct{}{}
	s.dirtyInst[b.Instance] = struct{}{}
	return true, nil
}

func (s *State) dropClaim(k claimKey) {
	c := s.findClaim(k)
	if c == nil {
		return
	}
	s.ids.drop(c.id)
	setOrDelete(&s.byNode, k.node, s.writableClaims(s.byNode.get(k.node)).withoutClaim(k))
	setOrDelete(&s.byDoc, k.doc, s.writableClaims(s.byDoc.get(k.doc)).withoutClaim(k))
	s.dirtyNode[k.node] = struct{}{}
	s.dirtyInst[k.doc] = struct{}{}
}

func setOrDelete[K comparable](m *overlayMap[K, claimList], k K, l claimList) {
	if len(l) == 0 {
		m.delete(k)
		return
	}
	m.set(k, l)
}

// claimText is a text that a stored claim may lack. It reads a value of another type as none; see claimCode.
type claimText string

// UnmarshalCBOR implements cbor.Unmarshaler.
func (p *claimText) UnmarshalCBOR(b []byte) error {
	if stmt.Unmarshal(b, (*string)(p)) != nil {
		*p = ""
	}
	return nil
}
