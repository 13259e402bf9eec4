// Package grant has the owner's rules for the grant of a confidential instance: how flags and other changes of
// the spec change it, and what the owner's machine remembers so that no node can show it an older one.
//
// It needs no swarm and no key.
package grant

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/internal/lists"
)

// Options change the conditions of a grant. The zero value changes nothing.
type Options struct {
	Simulated  *bool
	firmware   map[string]*appspec.FirmwareLevels // nil refuses the family
	chips      []edit
	plainPeers []edit
}

// edit adds a value to a list, or removes it.
type edit struct {
	value  string
	remove bool
}

// IsZero reports whether o changes nothing.
func (o Options) IsZero() bool {
	return o.Simulated == nil && len(o.firmware)+len(o.chips)+len(o.plainPeers) == 0
}

// AllowsSimulated reports whether o itself accepts simulated evidence.
func (o Options) AllowsSimulated() bool { return o.Simulated != nil && *o.Simulated }

// families are those whose evidence can be verified.
var families = []string{"Genoa", "Milan"}

// AddFirmware parses FAMILY=BOOT.TEE.SNP.MICROCODE, or FAMILY- to refuse a family.
func (o *Options) AddFirmware(text string) error {
	name, numbers, isSet := strings.Cut(text, "=")
	name, isRemoved := strings.CutSuffix(name, "-")
	parts := strings.Split(numbers, ".")
	if isSet == isRemoved || isSet && len(parts) != 4 {
		return fmt.Errorf("%.80q is neither FAMILY=BOOT.TEE.SNP.MICROCODE, such as Genoa=12.0.29.86, nor FAMILY-", text)
	}
	at := slices.IndexFunc(families, func(f string) bool { return strings.EqualFold(f, name) })
	if at < 0 {
		return fmt.Errorf("the family %.80q is not one of %s", name, strings.Join(families, ", "))
	}
	var levels *appspec.FirmwareLevels
	if isSet {
		levels = &appspec.FirmwareLevels{}
		for n, to := range []*uint8{&levels.Boot, &levels.TEE, &levels.SNP, &levels.Microcode} {
			digits, base := parts[n], 10
			if rest, isHex := strings.CutPrefix(digits, "0x"); isHex {
				digits, base = rest, 16
			}
			level, err := strconv.ParseUint(digits, base, 8)
			if err != nil {
				return fmt.Errorf("the level %.80q is not a number between 0 and 255", parts[n])
			}
			*to = uint8(level)
		}
	}
	if o.firmware == nil {
		o.firmware = map[string]*appspec.FirmwareLevels{}
	}
	o.firmware[families[at]] = levels
	return nil
}

const (
	chipSize = 64
	// maxChips and maxPlainPeers leave room in a grant for revocation lists and slots.
	maxChips      = 16
	maxPlainPeers = 32
)

// AddChip parses a processor's ID in hexadecimal, or ID- to remove it.
func (o *Options) AddChip(text string) error {
	digits, remove := strings.CutSuffix(text, "-")
	id, err := hex.DecodeString(digits)
	if err != nil || len(id) != chipSize {
		return fmt.Errorf("%.140q is not a chip's ID of %d hexadecimal digits", text, 2*chipSize)
	}
	o.chips = append(o.chips, edit{string(id), remove})
	return nil
}

// AddPlainPeer parses an instance's name, or NAME- to remove it.
func (o *Options) AddPlainPeer(text string) error {
	name, remove := strings.CutSuffix(text, "-")
	if !stmt.IsLabel(name) {
		return fmt.Errorf("%.80q is not an instance's name", text)
	}
	o.plainPeers = append(o.plainPeers, edit{name, remove})
	return nil
}

func applyEdits(list []string, edits []edit) []string {
	list = slices.Clone(list)
	for _, e := range edits {
		list = slices.DeleteFunc(list, func(v string) bool { return v == e.value })
		if !e.remove {
			list = append(list, e.value)
		}
	}
	slices.Sort(list)
	return list
}

// Apply returns a changed copy of g.
func (o Options) Apply(g *appspec.Grant) (*appspec.Grant, error) {
	next := *g
	if o.Simulated != nil {
		next.Simulated = *o.Simulated
	}
	if next.Simulated != g.Simulated && !g.Key.IsZero() { // the instance exists
		return nil, errors.New("--allow-simulated cannot change, because a host that has once got the key keeps it; ship a new instance with another --name, and copy the files with form cp")
	}
	next.Firmware = map[string]appspec.FirmwareLevels{}
	maps.Copy(next.Firmware, g.Firmware)
	for family, levels := range o.firmware {
		delete(next.Firmware, family)
		if levels != nil {
			next.Firmware[family] = *levels
		}
	}
	chips := lists.Map(g.Chips, func(id []byte) string { return string(id) })
	next.Chips = lists.Map(applyEdits(chips, o.chips), func(id string) []byte { return []byte(id) })
	next.PlainPeers = applyEdits(g.PlainPeers, o.plainPeers)
	switch {
	case len(next.Firmware) == 0:
		return nil, fmt.Errorf("--min-firmware leaves no family of processors; keep one of %s", strings.Join(families, ", "))
	case len(next.Chips) > maxChips:
		return nil, fmt.Errorf("--chip: %d chips are named, and the limit is %d", len(next.Chips), maxChips)
	case len(next.PlainPeers) > maxPlainPeers:
		return nil, fmt.Errorf("--plain-peer: %d instances are named, and the limit is %d", len(next.PlainPeers), maxPlainPeers)
	}
	return &next, nil
}

// Conditions returns what another instance takes over from g: all but its key and its slots.
func Conditions(g *appspec.Grant) *appspec.Grant {
	if g == nil {
		return nil
	}
	c := *g
	c.Key, c.Slots = stmt.Key{}, nil
	return &c
}

// Describe returns the conditions of g as pairs of a title and a text, with values as the flags take them.
func Describe(g *appspec.Grant) [][2]string {
	var firmware []string
	for _, family := range slices.Sorted(maps.Keys(g.Firmware)) {
		l := g.Firmware[family]
		firmware = append(firmware, fmt.Sprintf("%s=%d.%d.%d.%d", family, l.Boot, l.TEE, l.SNP, l.Microcode))
	}
	chips := lists.Map(slices.SortedFunc(slices.Values(g.Chips), bytes.Compare), hex.EncodeToString)
	return [][2]string{{"min firmware", strings.Join(firmware, " ")}, {"chips", strings.Join(chips, " ")}, {"plain peers", strings.Join(g.PlainPeers, " ")}}
}

// SetLabels gives a spec the labels that its grant needs. It leaves an ordinary spec unchanged.
func SetLabels(s *appspec.Spec) {
	if s.Grant == nil {
		return
	}
	labels := map[string]string{}
	maps.Copy(labels, s.Labels)
	labels[nodelabel.Confidential], labels[nodelabel.TEE] = nodelabel.ConfidentialRun, nodelabel.TEESNP
	if s.Grant.Simulated {
		delete(labels, nodelabel.TEE)
	}
	s.Labels = labels
}

// Fits reports whether a node has the processor that an instance needs. Both are given by their labels.
func Fits(instance, node map[string]string) bool {
	return !slices.ContainsFunc([]string{nodelabel.Confidential, nodelabel.TEE}, func(label string) bool {
		return instance[label] != "" && instance[label] != node[label]
	})
}

// AcceptSameProcessors reports whether two grants name the same chips and firmware levels.
func AcceptSameProcessors(a, b *appspec.Grant) bool {
	return maps.Equal(a.Firmware, b.Firmware) && slices.EqualFunc(a.Chips, b.Chips, bytes.Equal)
}

// JudgeProcessor returns why g refuses the processor that has signed the report in e, or nil. isKnown is false if e
// has no genuine report. The report may be any guest's, so the verdict must never release a key.
func JudgeProcessor(g *appspec.Grant, e custody.Endorsement) (isKnown bool, refusal error) {
	policy := custody.ConditionsOf(g)
	recorded, err := attest.InspectSNP(e.Hardware(), policy)
	if err != nil {
		return false, nil
	}
	_, refusal = attest.VerifySNP(e.Hardware(), policy, recorded.Expected)
	return true, refusal
}
