package readers

import (
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt/appspec"
)

// maxSummaryNodes is the most nodes that a summary names.
const maxSummaryNodes = 3

// hasData reports whether parts include some of an instance's data, which is its memory, disk and secrets.
func hasData(parts []string) bool {
	return slices.ContainsFunc(parts, func(p string) bool { return p == PartMemory || p == PartDisk || p == PartSecrets })
}

// summarizeReaders says who can read an instance's data.
func summarizeReaders(a Audience, spec appspec.Spec) string {
	var now, earlier, later []Reader
	for _, r := range a.Readers {
		if r.Key == spec.Owner {
			continue
		} else if hasData(r.Reads) && r.isFormer {
			earlier = append(earlier, r)
		} else if hasData(r.Reads) {
			now = append(now, r)
		} else if hasData(r.MayGet) {
			later = append(later, r)
		}
	}
	parties := append([]string{"its owner"}, nameParties(now)...)
	if a.IsOwner {
		parties[0] = "you"
	}
	text := joinWithAnd(parties)
	if len(now)+len(earlier)+len(later) == 0 && a.Gap == "" {
		text = "only " + text
	}
	text = fmt.Sprintf("%s%s can read the data of %s.", strings.ToUpper(text[:1]), text[1:], spec.Name)
	if len(earlier) > 0 {
		text += " Earlier data may have been kept by " + joinWithAnd(nameParties(earlier)) + "."
	}
	if len(later) > 0 {
		text += " It is also within the reach of " + joinWithAnd(nameParties(later)) + "."
	}
	return strings.TrimSpace(text + " " + a.Gap)
}

func nameParties(readers []Reader) (parties []string) {
	var nodes []string
	count := map[string]int{}
	for _, r := range readers {
		count[r.Kind]++
		if r.Kind == ReaderNode {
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
