package client

import (
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/crdt"
)

// maxSummaryNodes is the most nodes that a summary names.
const maxSummaryNodes = 3

// summarizeReaders says who can read an instance's data, which is its memory, disk and secrets.
func summarizeReaders(readers []Reader, spec crdt.Spec, isOwner bool) string {
	hasData := func(parts []string) bool {
		return slices.ContainsFunc(parts, func(p string) bool { return p == PartMemory || p == PartDisk || p == PartSecrets })
	}
	var now, later []Reader
	for _, r := range readers {
		if r.Key == spec.Owner {
			continue
		} else if hasData(r.Reads) {
			now = append(now, r)
		} else if hasData(r.MayGet) {
			later = append(later, r)
		}
	}
	parties := append([]string{"its owner"}, nameParties(now)...)
	if isOwner {
		parties[0] = "you"
	}
	text := joinWithAnd(parties)
	if len(now)+len(later) == 0 {
		text = "only " + text
	}
	text = fmt.Sprintf("%s%s can read the data of %s.", strings.ToUpper(text[:1]), text[1:], spec.Name)
	if len(later) > 0 {
		text += " It is also within the reach of " + joinWithAnd(nameParties(later)) + "."
	}
	return text
}

func nameParties(readers []Reader) (parties []string) {
	var nodes []string
	count := map[string]int{}
	for _, r := range readers {
		if count[r.Kind]++; r.Kind == ReaderNode {
			nodes = append(nodes, r.Name)
		}
	}
	switch {
	case count[ReaderAnyNode] > 0:
		parties = append(parties, "every node of the network")
	case len(nodes) == 1:
		parties = append(parties, "the operator of "+nodes[0])
	case len(nodes) > maxSummaryNodes:
		parties = append(parties, "the operators of "+phrase.Count(len(nodes), "node"))
	case len(nodes) > 1:
		parties = append(parties, "the operators of "+joinWithAnd(nodes))
	}
	for _, kind := range [][2]string{{ReaderKey, "limited key"}, {ReaderDelegate, "delegate"}, {ReaderSSHKey, "SSH key"}, {ReaderVoucher, "host-choosing key"}} {
		if n := count[kind[0]]; n > 0 {
			parties = append(parties, phrase.Count(n, kind[1]))
		}
	}
	return parties
}

func joinWithAnd(words []string) string {
	last := len(words) - 1
	if last < 1 {
		return strings.Join(words, "")
	}
	return strings.Join(words[:last], ", ") + " and " + words[last]
}
