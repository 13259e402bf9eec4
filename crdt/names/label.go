package names

import (
	"math/big"
	"strconv"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Zone is the default domain of the mesh's names.
const Zone = stmt.DefaultZone

// keyCID precedes a peer ID in a CID: version 1 and the codec libp2p-key.
const keyCID = "\x01\x72"

// Label returns a key as one DNS label of 62 characters, "k51qzi…". It is the base-36 CID that IPFS
// uses for keys in domain names, which are case-insensitive.
func Label(k stmt.Key) string {
	return "k" + new(big.Int).SetBytes([]byte(keyCID+k.PeerID())).Text(36)
}

const labelLength = 62

// ParseLabel is the inverse of [Label].
func ParseLabel(label string) (stmt.Key, bool) {
	if len(label) != labelLength || label[0] != 'k' {
		return stmt.Key{}, false
	}
	n, ok := new(big.Int).SetString(label[1:], 36)
	if !ok {
		return stmt.Key{}, false
	}
	b := n.Bytes()
	var k stmt.Key
	if prefix := len(b) - len(k); prefix > 0 {
		copy(k[:], b[prefix:])
	}
	return k, Label(k) == label
}

// Ref is a parsed name. The instance need not exist.
type Ref struct {
	App   string
	Slot  int      // -1: any
	Owner stmt.Key // zero: the asker's own owner
}

// Parse parses <app> or <slot>.<app>, followed by an optional <owner> and by the zone. It ignores
// case and a final dot.
func Parse(name, zone string) (Ref, bool) {
	if len(name) > maxName {
		return Ref{}, false
	}
	rest, ok := strings.CutSuffix(normalizeName(name), "."+normalizeName(zone))
	if !ok {
		return Ref{}, false
	}
	labels := strings.Split(rest, ".")
	r := Ref{Slot: -1}
	if k, ok := ParseLabel(labels[len(labels)-1]); ok && len(labels) > 1 {
		r.Owner, labels = k, labels[:len(labels)-1]
	}
	switch len(labels) {
	case 2:
		slot, err := strconv.Atoi(labels[0])
		if err != nil || strconv.Itoa(slot) != labels[0] || slot < 0 || slot >= appspec.MaxReplicas {
			return Ref{}, false
		}
		r.Slot = slot
	case 1:
	default:
		return Ref{}, false
	}
	if r.App = labels[len(labels)-1]; !stmt.IsLabel(r.App) {
		return Ref{}, false
	}
	return r, true
}

// IsSiteOf reports whether an ingress could give a host name, in lower case, to an owner's app. Such a name is
// APP.DOMAIN or APP.OWNER.DOMAIN.
func IsSiteOf(host, app string, owner stmt.Key) bool {
	first, domain, _ := strings.Cut(host, ".")
	second, _, _ := strings.Cut(domain, ".")
	named, namesOwner := ParseLabel(second)
	return first == app && domain != "" && len(host) <= 253 && (!namesOwner || named == owner)
}

// maxName is the longest domain name, with its final dot.
const maxName = 254

// normalizeName removes a final dot and lowers ASCII letters, the only ones that DNS folds.
func normalizeName(name string) string {
	return strings.Map(func(r rune) rune {
		if 'A' <= r && r <= 'Z' {
			return r + 'a' - 'A'
		}
		return r
	}, strings.TrimSuffix(name, "."))
}
