package client

import (
	"cmp"
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
)

// SignedChange is a change of an instance that a node has accepted. It takes effect also if its caller ends.
type SignedChange struct {
	Name       string      // of the instance
	Generation uint64      // of its spec afterwards
	Stops      bool        // the instance is to be stopped afterwards
	Undo       advice.Text // the command that takes it back; may be nil
}

// NoteSigned records the latest change of an instance, for ListSigned.
func (c *Client) NoteSigned(id string, change SignedChange) { c.signed.Store(id, change) }

// ListSigned returns the latest change that this Client has made to each instance, sorted by name.
func (c *Client) ListSigned() (all []SignedChange) {
	for _, change := range c.signed.Range {
		all = append(all, change.(SignedChange))
	}
	slices.SortFunc(all, func(a, b SignedChange) int { return cmp.Compare(a.Name, b.Name) })
	return all
}
