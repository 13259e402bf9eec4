package client

import (
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
)

// The words of Hosts that are neither a node nor a key.
const (
	AnyHost  = "any"
	OwnHosts = "me" // the nodes that the owner vouches for
)

// Hosts names the nodes that may run an instance: nodes as in MatchNode, the peer IDs of keys that
// vouch for nodes, OwnHosts, or only AnyHost. nil means no choice.
type Hosts []string

// ParseHosts parses a list that is separated by commas.
func ParseHosts(text string) (h Hosts, err error) {
	for word := range strings.SplitSeq(text, ",") {
		if word = strings.TrimSpace(word); word == "" || word[0] == '-' {
			return nil, fmt.Errorf("%q is not a list of nodes and keys, such as berlin,paris, or %s", text, AnyHost)
		} else if !slices.Contains(h, word) {
			h = append(h, word)
		}
	}
	switch {
	case len(h) > 1 && slices.Contains(h, AnyHost):
		return nil, fmt.Errorf("%s cannot be combined with other hosts", AnyHost)
	case len(h) > appspec.MaxHosts:
		return nil, fmt.Errorf("%d hosts are named, and the limit is %d; vouch for them with form node vouch, and name %s", len(h), appspec.MaxHosts, OwnHosts)
	}
	return h, nil
}
