package crdt

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
)

// outbidEpochs is what a root adds to its epoch to beat all concurrent ones. The remainder still counts the roots.
const outbidEpochs = 1 << 32

// passwordLabel is sitepass.Label. The password itself is a secret, which no root can undo.
const passwordLabel = "formd.passwords"

// copiesLabel is nodelabel.Copies.
const copiesLabel = "formd.copies"

// protection is a setting that protects an instance. It has either compare or text.
type protection struct {
	copyTo func(to, from *appspec.Spec)
	// compare is a total order of the values of a fence's limit, in which the narrower one is less.
	compare func(a, b fence.Fence) int
	// text encodes a value that a delegate, or a stored root, may have changed without counting it. A rival therefore
	// replaces only a value that its own side has had.
	text func(*appspec.Spec) []byte
	// counts, if not nil, selects the changes that count.
	counts func(old, now *appspec.Spec) bool
}

// The order of the protections in a root.
const (
	protectsEgress = iota
	protectsIsolation
	protectsLifetime
	protectsHosts
	protectsChain
	protectsPassword
	protectsSSH
	protectsCopies
	protectsGrant
	protectsPrivate
	protectsNetworks
)

var protections = [...]protection{
	protectsEgress: {
		copyTo: func(to, from *appspec.Spec) {
			to.Fence.Egress, to.Fence.FromFile = from.Fence.Egress, from.Fence.FromFile
		},
		compare: func(a, b fence.Fence) int {
			return cmp.Or(cmp.Compare(widthOf(a.Egress), widthOf(b.Egress)), cmp.Compare(a.Egress, b.Egress))
		},
	},
	protectsIsolation: {
		copyTo:  func(to, from *appspec.Spec) { to.Fence.Isolated = from.Fence.Isolated },
		compare: func(a, b fence.Fence) int { return cmp.Compare(byteOf(b.Isolated), byteOf(a.Isolated)) },
	},
	protectsLifetime: {
		copyTo: func(to, from *appspec.Spec) { to.Fence.Expires = from.Fence.Expires },
		compare: func(a, b fence.Fence) int {
			return cmp.Compare(cmp.Or(a.Expires, math.MaxInt64), cmp.Or(b.Expires, math.MaxInt64))
		},
	},
	protectsHosts: {copyTo: copyHosts, text: encodeHosts},
	protectsChain: {
		copyTo: func(to, from *appspec.Spec) { to.PublicChain = from.PublicChain },
		text:   func(s *appspec.Spec) []byte { return []byte{byteOf(s.PublicChain)} },
	},
	protectsPassword: {
		copyTo: func(to, from *appspec.Spec) { copyLabel(to, from, passwordLabel) },
		text:   func(s *appspec.Spec) []byte { return []byte(s.Labels[passwordLabel]) },
	},
	protectsSSH: {
		copyTo: func(to, from *appspec.Spec) { to.SSHKeys, to.KitKeys = from.SSHKeys, from.KitKeys },
		text:   func(s *appspec.Spec) []byte { return []byte(strings.Join(s.SSHKeys, "\n")) },
		counts: func(old, now *appspec.Spec) bool { // a second laptop adds its key without a root
			return slices.ContainsFunc(old.SSHKeys, func(k string) bool { return !slices.Contains(now.SSHKeys, k) })
		},
	},
	protectsCopies: {
		copyTo: func(to, from *appspec.Spec) {
			to.Replicate, to.Copies = from.Replicate, from.Copies
			copyLabel(to, from, copiesLabel)
		},
		text: func(s *appspec.Spec) []byte { return fmt.Appendf(nil, "%s %d", s.Replicate, s.Copies) },
	},
	protectsGrant: {copyTo: copyGrantRule, text: encodeGrantRule},
	protectsPrivate: {
		copyTo: func(to, from *appspec.Spec) { to.Private = from.Private },
		text:   func(s *appspec.Spec) []byte { return []byte{byteOf(s.Private)} },
	},
	protectsNetworks: {
		copyTo: func(to, from *appspec.Spec) { to.Networks = from.Networks },
		text:   func(s *appspec.Spec) []byte { return []byte(strings.Join(s.Networks, "\n")) },
	},
}

func byteOf(b bool) byte {
	if b {
		return 1
	}
	return 0
}

func widthOf(list fence.Egress) int {
	switch list {
	case fence.None:
		return 0
	case fence.Any:
		return math.MaxInt
	}
	return len(list)
}

func encodeHosts(s *appspec.Spec) []byte {
	text := []byte{byteOf(s.AnyHost), byteOf(s.Labels[appspec.HostsLabel] != "")}
	for _, k := range s.Operators {
		text = append(text, k[:]...)
	}
	return text
}

// copyHosts also takes the voters that were chosen among the new hosts.
func copyHosts(to, from *appspec.Spec) {
	to.Operators, to.AnyHost, to.Leaving = from.Operators, from.AnyHost, from.Leaving
	copyLabel(to, from, appspec.HostsLabel)
	if from.Term > to.Term && len(from.Voters) > 0 && len(to.Voters) > 0 {
		to.Voters, to.Term = from.Voters, from.Term
	}
}

// encodeGrantRule returns the parts of a grant that say which machines and peers the owner trusts.
func encodeGrantRule(s *appspec.Spec) []byte {
	if s.Grant == nil {
		return nil
	}
	text, _ := stmt.Marshal(appspec.Grant{Firmware: s.Grant.Firmware, Chips: s.Grant.Chips, PlainPeers: s.Grant.PlainPeers}) // these types always encode
	return text
}

// copyGrantRule also takes the revocation lists, if they are newer.
func copyGrantRule(to, from *appspec.Spec) {
	if to.Grant == nil || from.Grant == nil {
		return
	}
	g := *to.Grant
	g.Firmware, g.Chips, g.PlainPeers = from.Grant.Firmware, from.Grant.Chips, from.Grant.PlainPeers
	if from.Grant.Time > g.Time {
		g.Time, g.RevocationLists = from.Grant.Time, from.Grant.RevocationLists
	}
	to.Grant = &g
}

func copyLabel(to, from *appspec.Spec, name string) {
	delete(to.Labels, name)
	if from.Labels[name] != "" {
		if to.Labels == nil {
			to.Labels = map[string]string{}
		}
		to.Labels[name] = from.Labels[name]
	}
}

func (g protection) sumOf(s *appspec.Spec) uint32 {
	sum := sha256.Sum256(g.text(s))
	return binary.BigEndian.Uint32(sum[:])
}

// isTurned reports whether a change counts for g.
func (g protection) isTurned(old, now *appspec.Spec) bool {
	switch {
	case g.counts != nil:
		return g.counts(old, now)
	case g.text != nil:
		return !bytes.Equal(g.text(old), g.text(now))
	}
	return g.compare(old.Fence, now.Fence) != 0
}

func turnsAnyProtection(old, now *appspec.Spec) bool {
	return slices.ContainsFunc(protections[:], func(g protection) bool { return g.isTurned(old, now) })
}
