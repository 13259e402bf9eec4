package custody

import (
	"crypto/ed25519"
	"crypto/sha512"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// Evidence is the proof of one boot of a guest. It is public, and needs no nonce: whatever is given in return is
// encrypted to GuestKey, so a copy is of no use to anybody else.
type Evidence struct {
	Launch   Launch   `cbor:"launch" json:"launch"`
	GuestKey stmt.Key `cbor:"key" json:"guest_key"` // made inside the guest
	Endorsement
}

// Endorsement is what the hardware and the node say about a guest's key.
type Endorsement struct {
	Report       []byte   `cbor:"report,omitempty" json:"report"`
	Certificates [][]byte `cbor:"certificates,omitempty" json:"certificates"`
	Node         stmt.Key `cbor:"node" json:"node"`
	Signature    []byte   `cbor:"signature" json:"signature"` // see SignGuestKey
}

// ReportData returns the bytes that tie a report to a guest's key.
func ReportData(guest stmt.Key) [64]byte {
	return sha512.Sum512(append([]byte("formation/guest/1\x00"), guest[:]...))
}

// SignGuestKey is a node's word that it has started a launch, and that this guest has reported the key. Breaking
// the hardware is then not enough: an attacker also needs the key of a node that the owner has named.
//
// started must never come from the guest: whoever may deploy on the node can build a guest that lies.
func SignGuestKey(node ed25519.PrivateKey, started Launch, guest stmt.Key) []byte {
	return ed25519.Sign(node, hostMessage(started, guest))
}

func hostMessage(l Launch, guest stmt.Key) []byte {
	launch := l.HostData()
	return slices.Concat([]byte("formation/host/1\x00"), launch[:], guest[:])
}

func (e Evidence) checkSignature() error {
	if !ed25519.Verify(e.Node[:], hostMessage(e.Launch, e.GuestKey), e.Signature) {
		return fmt.Errorf("node %s has not signed the guest's key for this launch", e.Node.Short())
	}
	return nil
}

// Hardware returns the hardware's part of the evidence.
func (e Endorsement) Hardware() attest.Evidence {
	return attest.Evidence{Report: e.Report, Certificates: e.Certificates}
}

// Verifier checks evidence against the grants in a view.
type Verifier struct {
	View *crdt.View
	// Vendor replaces AMD's root certificates, so that tests have hardware that no host can forge.
	Vendor [][]byte
}

// Verified is what valid evidence shows.
type Verified struct {
	Spec appspec.Spec   // the granted release that a replica booted with; for a key keeper, the instance's spec
	Pack *rootnode.Root // nil for a key keeper
	Base *rootnode.Base
	attest.Facts
}

// ErrNotGranted means that a launch is not one of the instance's releases, at least by the statements at hand.
var ErrNotGranted = errors.New("the owner has not granted the release that the guest was started with")

// Verify returns an error unless the guest with evidence e may have the key of an instance.
func (v Verifier) Verify(instance string, e Evidence, roots Roots) (Verified, error) {
	c, err := v.readCandidate(instance, e, roots)
	if err == nil {
		err = c.pass(checks)
	}
	if err != nil {
		return Verified{}, err
	}
	return c.Verified, nil
}

// candidate is evidence with everything that its checks need.
type candidate struct {
	Verifier
	Evidence
	Verified
	instance  string
	isGranted bool
}

func (v Verifier) readCandidate(instance string, e Evidence, roots Roots) (c *candidate, err error) {
	spec, err := confidentialSpec(v.View, instance)
	if err != nil {
		return nil, err
	}
	c = &candidate{Verifier: v, Evidence: e, Spec: spec, instance: instance}
	if e.Launch.IsKeeper() {
		c.isGranted = slices.ContainsFunc(grantedReleases(spec), func(s appspec.Spec) bool {
			pack, _, err := roots.Pack(s.Pack)
			return err == nil && pack.Base.String() == e.Launch.Root
		})
		c.Base, err = roots.Base(e.Launch.Root)
		return c, err
	}
	if release, granted := findRelease(spec, e.Launch, false); granted {
		c.Spec, c.isGranted = release, true
	}
	c.Pack, c.Base, err = roots.Pack(e.Launch.Root)
	return c, err
}

func confidentialSpec(v *crdt.View, instance string) (appspec.Spec, error) {
	spec, known := v.Instance(instance)
	if !known || spec.Grant == nil {
		return spec, fmt.Errorf("%.40q is no confidential instance that this version knows", instance)
	}
	return spec, nil
}

func (c *candidate) pass(list []check) error {
	for _, k := range list {
		if err := k.run(c); err != nil {
			return err
		}
	}
	return nil
}

type check struct {
	name string
	run  func(*candidate) error
}

func require(holds bool, format string, args ...any) error {
	if holds {
		return nil
	}
	return fmt.Errorf(format, args...)
}

// checks are all conditions for the key. A test removes each in turn, and demands that bad evidence then passes.
var checks = []check{
	{"network", func(c *candidate) error {
		return require(c.Launch.Network == c.View.Network(), "the guest was started for another network")
	}},
	{"owner", func(c *candidate) error {
		return require(c.Launch.Owner == c.Spec.Owner, "the guest was started for another owner")
	}},
	{"instance", func(c *candidate) error {
		return require(c.Launch.IsKeeper() || c.Launch.Instance == c.instance, "the guest was started for another instance")
	}},
	{"slot", func(c *candidate) error {
		return require(c.Launch.IsKeeper() || c.Launch.Slot >= 0 && c.Launch.Slot < c.Spec.Replicas, "the instance has no replica %d", c.Launch.Slot)
	}},
	{"release", func(c *candidate) error { return require(c.isGranted, "%w", ErrNotGranted) }},
	{"ports", (*candidate).checkPorts},
	{"hosts chosen", func(c *candidate) error {
		return require(len(c.Spec.Operators) > 0 || c.Spec.AnyHost, "the owner has not chosen the instance's hosts")
	}},
	{"host", func(c *candidate) error {
		return require(c.View.MayRun(&c.Spec, c.Node), "node %s is not one of the instance's hosts", c.Node.Short())
	}},
	{"signature", func(c *candidate) error { return c.checkSignature() }},
	{"hardware", (*candidate).checkHardware},
}

// checkPorts keeps the owner of a locked release from opening a port that its pack keeps closed, and from choosing
// another port for its site. The other entries of Spec.Expose are options for ingress nodes.
func (c *candidate) checkPorts() error {
	if c.Pack == nil || c.Pack.Run.Confidential != run.ConfidentialLocked {
		return nil
	}
	opened := slices.DeleteFunc(slices.Clone(c.Spec.Expose), func(word string) bool {
		_, isPort := reach.ParsePort(word)
		return !isPort && strings.Contains(word, "/")
	})
	isSame := slices.EqualFunc(opened, c.Pack.Run.Expose, func(word string, p rootnode.Port) bool {
		return word == reach.Port{Number: p.Port, Proto: p.Proto, Public: p.Public}.String()
	})
	return require(isSame, "the owner has given the locked release other ports than its pack has")
}

func (c *candidate) checkHardware() error {
	cpus := KeeperCPUs
	if !c.Launch.IsKeeper() {
		cpus = CPUsOf(&c.Spec)
	}
	// A simulated guest believes its host, so its command line differs, and real hardware never vouches for it.
	simulated := attest.IsSimulated(c.Hardware())
	boot, err := BootOf(c.Base, cpus, simulated)
	if err != nil {
		return err
	}
	want := attest.Expected{HostData: c.Launch.HostData(), ReportData: ReportData(c.GuestKey)}
	if want.Measurement, err = boot.Measurement(); err != nil {
		return err
	}
	conditions := ConditionsOf(c.Spec.Grant)
	conditions.Roots = c.Vendor
	if c.Facts, err = attest.VerifySNP(c.Hardware(), conditions, want); err != nil {
		return err
	}
	return require(c.Simulated == simulated, "the evidence is only partly simulated")
}

// ConditionsOf returns the conditions of a grant for the hardware.
func ConditionsOf(g *appspec.Grant) attest.Conditions {
	p := attest.Conditions{Simulated: g.Simulated, Chips: g.Chips, Time: int64(g.Time), RevocationLists: g.RevocationLists, Firmware: map[string]attest.Levels{}}
	for family, levels := range g.Firmware {
		p.Firmware[family] = attest.Levels(levels)
	}
	return p
}

// NewGrant returns a grant with the default conditions. now is in Unix seconds.
func NewGrant(now int64, simulated bool) *appspec.Grant {
	g := &appspec.Grant{Simulated: simulated, Time: uint64(max(now, 0)), Firmware: map[string]appspec.FirmwareLevels{}}
	for family, levels := range attest.DefaultFirmware() {
		g.Firmware[family] = appspec.FirmwareLevels(levels)
	}
	return g
}
