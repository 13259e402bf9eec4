package custody

import (
	"crypto/sha256"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// Network is all that determines a network's ID.
type Network struct {
	Name     string        `cbor:"name" json:"name"`
	Root     stmt.Key      `cbor:"root" json:"root"` // zero: an open network
	Settings stmt.Settings `cbor:"settings" json:"settings"`
}

// ID returns the network's ID.
func (n Network) ID() stmt.NetworkID { return n.Settings.NetworkID(n.Name, n.Root) }

// Launch says what a guest was started for. The hardware records its hash, which not even root in the guest
// can change.
type Launch struct {
	Network stmt.NetworkID `cbor:"network" json:"network"`
	Owner   stmt.Key       `cbor:"owner" json:"owner"`
	// Root is the CID of a replica's pack, or of a key keeper's base.
	Root string `cbor:"root" json:"root"`

	// The other fields are zero for a key keeper.
	Instance string  `cbor:"instance,omitempty" json:"instance,omitempty"`
	Slot     int     `cbor:"slot,omitempty" json:"slot,omitempty"`
	Settings stmt.ID `cbor:"settings,omitzero" json:"settings,omitzero"` // see appspec.Spec.LaunchDigest
	// Variables name the secrets that a locked release gets as variables. A variable can change what a program
	// does, so a visitor must see its name.
	Variables []string `cbor:"variables,omitempty" json:"variables,omitempty"`
}

// KeeperCPUs is the number of a key keeper's processors, which its measurement includes.
const KeeperCPUs = 1

// KeeperLaunch returns the launch of an owner's key keeper that boots from a confidential base.
func KeeperLaunch(network stmt.NetworkID, owner stmt.Key, base string) Launch {
	return Launch{Network: network, Owner: owner, Root: base}
}

// ReplicaLaunch returns the launch of a slot. spec is the instance's in v, or its Previous; pack is that spec's.
func ReplicaLaunch(v *crdt.View, spec *appspec.Spec, pack *rootnode.Root, slot int) Launch {
	l := Launch{Network: v.Network(), Owner: spec.Owner, Root: spec.Pack, Instance: spec.ID, Slot: slot, Settings: spec.LaunchDigest()}
	if pack.Run.Confidential == run.ConfidentialLocked {
		secrets, _ := v.ReleaseSecrets(spec)
		for _, s := range secrets {
			if s.Env {
				l.Variables = append(l.Variables, s.Name)
			}
		}
	}
	return l
}

// IsKeeper reports whether the guest is a key keeper.
func (l Launch) IsKeeper() bool { return l.Instance == "" }

// HostData returns the hash that the host gives the hardware.
func (l Launch) HostData() [32]byte {
	var variables []byte
	for _, name := range l.Variables {
		variables = stmt.AppendText(variables, name)
	}
	fields := stmt.AppendUint(stmt.AppendText(stmt.AppendText(nil, l.Root), l.Instance), uint64(l.Slot))
	return sha256.Sum256(slices.Concat([]byte("formation/launch/1\x00"), l.Network[:], l.Owner[:], l.Settings[:], fields, variables))
}

// CPUsOf returns the number of a replica's processors, which its measurement includes.
func CPUsOf(s *appspec.Spec) int { return max(s.VCPU, 1) }

// grantedReleases returns an instance's spec, and the spec that it may fall back to.
func grantedReleases(spec appspec.Spec) []appspec.Spec {
	if previous, has := spec.Previous(); has {
		return []appspec.Spec{spec, previous}
	}
	return []appspec.Spec{spec}
}

// findRelease returns the granted release that a replica was launched with; see Start.Previous.
func findRelease(spec appspec.Spec, l Launch, prefersPrevious bool) (appspec.Spec, bool) {
	releases := grantedReleases(spec)
	if prefersPrevious {
		slices.Reverse(releases)
	}
	return lists.Find(releases, func(s appspec.Spec) bool { return s.Pack == l.Root && s.LaunchDigest() == l.Settings })
}
