package crdt

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/formthefog/formation/crdt/stmt"
)

// rec is a stored statement: its bytes and the envelope fields that merging needs.
type rec struct {
	id     stmt.ID
	raw    []byte
	author stmt.Key
	epoch  uint64
	seq    uint64
}

func recOf(st *stmt.Statement) rec {
	return rec{id: st.ID, raw: st.Raw, author: st.Author, epoch: st.Epoch, seq: st.Seq}
}

// supersedes reports whether the register statement r replaces old. The higher (epoch, seq) wins.
// Only an equivocating author causes a tie; the higher ID then wins, so that replicas still agree.
func (r rec) supersedes(old rec) bool {
	if r.epoch != old.epoch {
		return r.epoch > old.epoch
	}
	if r.seq != old.seq {
		return r.seq > old.seq
	}
	return r.id.Compare(old.id) > 0
}

// Version is the (epoch, seq) of one of a node's registers. The zero value precedes all of them.
type Version struct {
	_     struct{} `cbor:",toarray"`
	Epoch uint64
	Seq   uint64
}

func (r rec) isBefore(m Version) bool {
	return r.epoch < m.Epoch || (r.epoch == m.Epoch && r.seq < m.Seq)
}

// nodeBody is the body of a node statement.
type nodeBody struct {
	Name     string            `cbor:"name,omitempty"`
	Addrs    []string          `cbor:"addrs,omitempty"`
	CPUs     int               `cbor:"cpus,omitempty"`
	Memory   uint64            `cbor:"mem,omitempty"`
	Disk     uint64            `cbor:"disk,omitempty"`
	Labels   map[string]string `cbor:"labels,omitempty"`
	Region   string            `cbor:"region,omitempty"`
	Version  string            `cbor:"version,omitempty"`
	Accel    string            `cbor:"accel,omitempty"`
	GPU      string            `cbor:"gpu,omitempty"`
	Draining bool              `cbor:"draining,omitempty"`
	Restarts uint64            `cbor:"restarts,omitempty"`
	Holds    []string          `cbor:"holds,omitempty"`
	Floor    Version           `cbor:"floor,omitzero"`
	By       []byte            `cbor:"by,omitempty"`
	Mesh     stmt.Key          `cbor:"mesh,omitzero"`
	Mesh4    []byte            `cbor:"mesh4,omitempty"`
	runInfo
}

// EncodeNode encodes a node record that voids the node's claims before floor. A node without a
// record is invisible to others, so EncodeNode shrinks a record that is too large. It drops the
// last holds first, because they only speed up fetches, then the last addresses, then the longest
// labels.
func EncodeNode(n Node, floor Version, run runInfo) ([]byte, error) {
	b := nodeBody{
		Name: n.Name, Addrs: n.Addrs[:min(len(n.Addrs), MaxAddrs)], CPUs: n.Total.CPUs, Memory: n.Total.Memory, Disk: n.Total.Disk,
		Labels: maps.Clone(n.Labels), Region: n.Region, Version: n.Version, Accel: n.Accel, GPU: n.GPU,
		Draining: n.Draining, Restarts: n.Restarts, Holds: n.Holds[:min(len(n.Holds), MaxHolds)],
		Floor: floor, By: n.Operators, Mesh: n.MeshKey,
		runInfo: run,
	}
	if n.Address4.Is4() {
		b.Mesh4 = n.Address4.AsSlice()
	}
	for {
		out, err := stmt.Marshal(b)
		if err != nil || len(out) <= maxNodeBody {
			return out, err
		}
		switch {
		case len(b.Holds) > 0:
			b.Holds = b.Holds[:len(b.Holds)-1]
		case len(b.Addrs) > 0:
			b.Addrs = b.Addrs[:len(b.Addrs)-1]
		case len(b.Labels) > 0:
			delete(b.Labels, longestLabel(b.Labels))
		default:
			return nil, fmt.Errorf("%w: node register of %d bytes", stmt.ErrTooLarge, len(out))
		}
	}
}

// clone returns a copy that shares nothing that a caller may modify.
func (n Node) clone() Node {
	n.Addrs, n.Holds, n.Labels = slices.Clone(n.Addrs), slices.Clone(n.Holds), maps.Clone(n.Labels)
	return n
}

func longestLabel(labels map[string]string) string {
	return slices.MaxFunc(slices.Sorted(maps.Keys(labels)), func(a, b string) int {
		return cmp.Compare(len(a)+len(labels[a]), len(b)+len(labels[b]))
	})
}

func decodeNode(st *stmt.Statement) (n *Node, floor Version, err error) {
	var b nodeBody
	if err := stmt.Unmarshal(st.Body, &b); err != nil {
		return nil, Version{}, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if b.CPUs < 0 || len(b.Holds) > MaxHolds || len(b.Mesh4) != 0 && len(b.Mesh4) != ipv4Len {
		return nil, Version{}, fmt.Errorf("%w: %d CPUs, %d holds, an IPv4 address of %d bytes", ErrInvalid, b.CPUs, len(b.Holds), len(b.Mesh4))
	}
	n = &Node{
		Key: st.Author, Addrs: b.Addrs, Total: Resources{b.CPUs, b.Memory, b.Disk}, Labels: b.Labels,
		Region: b.Region, Version: b.Version, Accel: b.Accel, GPU: b.GPU, Draining: b.Draining,
		Restarts: b.Restarts, Holds: b.Holds, Operators: b.By, MeshKey: b.Mesh, Epoch: st.Epoch, Seq: st.Seq,
		Twin: cutText(b.Twin, maxClaimText), run: b.runInfo,
	}
	if isLabel(b.Name) {
		n.Name = b.Name
	}
	n.Address4, _ = netip.AddrFromSlice(b.Mesh4)
	if len(b.By) > 0 {
		// An invalid operators statement names nobody; the record still counts.
		n.Named, _ = stmt.PeekOperators(b.By, st.Network, st.Author)
	}
	return n, b.Floor, nil
}

const ipv4Len = 4

// claimBody is the body of a claim statement. If Gone is set, it is a tombstone and the fields
// after Gone are ignored.
type claimBody struct {
	Instance       DocID      `cbor:"inst"`
	Slot           int        `cbor:"slot"`
	Owner          stmt.Key   `cbor:"owner"`
	Gone           bool       `cbor:"gone,omitempty"`
	Generation     uint64     `cbor:"gen,omitempty"`
	Phase          sharedText `cbor:"phase,omitempty"`
	Ready          bool       `cbor:"ready,omitempty"`
	Reason         sharedText `cbor:"reason,omitempty"`
	Pack           sharedText `cbor:"pack,omitempty"`
	Address        sharedText `cbor:"addr,omitempty"`
	Address6       sharedText `cbor:"addr6,omitempty"`
	MeshKey        sharedText `cbor:"mesh,omitempty"`
	SSHHostKey     sharedText `cbor:"ssh,omitempty"`
	Endpoint       sharedText `cbor:"endpoint,omitempty"`
	Accel          sharedText `cbor:"accel,omitempty"`
	SpecGeneration uint64     `cbor:"specgen,omitempty"`
	StartedAt      int64      `cbor:"started,omitempty"`
	ReadyAt        int64      `cbor:"readyat,omitempty"`
}

// claimKey identifies a claim register. It includes the owner, because an owner's deletion drops
// the claims that name it. A claim with a false owner must not displace a true one before that.
type claimKey struct {
	node  stmt.Key
	doc   DocID
	owner stmt.Key
	slot  int
}

// Limits of the texts in a claim, in bytes. Some texts come from the guest, so an oversized claim
// is shrunk instead of refused, starting with the reason.
const (
	maxReason    = 256
	maxClaimText = 256
)

func EncodeClaim(c Claim, gone bool) ([]byte, error) {
	doc, err := ParseDocID(c.Instance)
	if err != nil {
		return nil, err
	}
	b := claimBody{Instance: doc, Slot: c.Slot, Owner: c.Owner, Gone: gone}
	if !gone {
		b = claimBody{
			Instance: doc, Slot: c.Slot, Owner: c.Owner, Generation: c.Generation, Phase: sharedText(c.Phase),
			Ready: c.Ready, Reason: sharedText(cutText(c.Reason, maxReason)), Pack: textOrEmpty(c.Pack), Address: textOrEmpty(c.Address),
			Address6: textOrEmpty(c.Address6), MeshKey: textOrEmpty(c.MeshKey), SSHHostKey: textOrEmpty(c.SSHHostKey),
			Endpoint: textOrEmpty(c.Endpoint), Accel: textOrEmpty(c.Accel),
			SpecGeneration: c.SpecGeneration, StartedAt: c.StartedAt, ReadyAt: c.ReadyAt,
		}
	}
	out, err := stmt.Marshal(b)
	if over := len(out) - MaxClaim; err == nil && over > 0 && b.Reason != "" {
		b.Reason = sharedText(cutText(string(b.Reason), max(len(b.Reason)-over, 0)))
		out, err = stmt.Marshal(b)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if len(out) > MaxClaim || c.Slot < 0 || c.Slot >= MaxReplicas || c.Owner.IsZero() {
		return nil, fmt.Errorf("%w: claim of %d bytes on slot %d", ErrInvalid, len(out), c.Slot)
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
		return nil, fmt.Errorf("%w: claim of %d bytes", ErrInvalid, len(st.Body))
	}
	var b claimBody
	if err := stmt.Unmarshal(st.Body, &b); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if b.Slot < 0 || b.Slot >= MaxReplicas || b.Owner.IsZero() || b.Generation > MaxGeneration {
		return nil, fmt.Errorf("%w: claim on slot %d with generation %d", ErrInvalid, b.Slot, b.Generation)
	}
	return &b, nil
}

func (b *claimBody) toClaim(r rec) Claim {
	return Claim{
		Node: r.author, Instance: b.Instance.String(), Owner: b.Owner, Slot: b.Slot, Generation: b.Generation,
		Phase: ClaimPhase(b.Phase), Ready: b.Ready, Reason: string(b.Reason), Pack: string(b.Pack), Address: string(b.Address),
		Address6: string(b.Address6), MeshKey: string(b.MeshKey), SSHHostKey: string(b.SSHHostKey), Endpoint: string(b.Endpoint),
		Accel: string(b.Accel), SpecGeneration: b.SpecGeneration, StartedAt: b.StartedAt, ReadyAt: b.ReadyAt,
		Epoch: r.epoch, Seq: r.seq,
	}
}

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

// ownerBody is the body of an owner statement: live and deleted instances, and listed and removed
// devices. Each list is strictly ascending, and nothing is in both lists of a pair. An instance is
// live if some stored statement lists it in Live and none in Dead. The same goes for devices.
type ownerBody struct {
	Live    []DocID      `cbor:"live,omitempty"`
	Dead    []DocID      `cbor:"dead,omitempty"`
	Devices []deviceBody `cbor:"devices,omitempty"`
	Gone    []stmt.Key   `cbor:"gone,omitempty"`
}

func decodeOwner(st *stmt.Statement) (b ownerBody, opaque bool, err error) {
	if err := stmt.Unmarshal(st.Body, &b); err != nil {
		return b, false, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	for _, list := range [][]DocID{b.Live, b.Dead} {
		for i := 1; i < len(list); i++ {
			if compareDocs(list[i-1], list[i]) >= 0 {
				return b, false, fmt.Errorf("%w: instances out of order or repeated", ErrInvalid)
			}
		}
	}
	for _, d := range b.Live {
		if _, both := slices.BinarySearchFunc(b.Dead, d, compareDocs); both {
			return b, false, fmt.Errorf("%w: instance %s both live and dead", ErrInvalid, d)
		}
	}
	if err := b.checkDevices(st.Author); err != nil {
		return b, false, err
	}
	again, err := stmt.Marshal(b)
	return b, string(again) != string(st.Body), err
}

// subsumes reports whether b contains every fact of o, which makes o unnecessary. b must have all
// of o's deletions, and must list each of o's live instances as live or dead.
func (b ownerBody) subsumes(o ownerBody) bool {
	has := func(list []DocID, d DocID) bool {
		_, ok := slices.BinarySearchFunc(list, d, compareDocs)
		return ok
	}
	for _, d := range o.Dead {
		if !has(b.Dead, d) {
			return false
		}
	}
	for _, d := range o.Live {
		if !has(b.Live, d) && !has(b.Dead, d) {
			return false
		}
	}
	return b.subsumesDevices(o)
}

func compareDocs(a, b DocID) int { return bytes.Compare(a[:], b[:]) }
