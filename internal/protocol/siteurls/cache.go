package siteurls

import (
	"sync"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/protocol/api"
)

// Cache returns a function that lists an instance's public URLs. It computes the URLs of all
// instances once per view, because a list of instances asks for each one.
func Cache(zone string) func(*crdt.View, string) []api.PublicURL {
	var mu sync.Mutex
	var of *crdt.View
	var known map[string][]URL
	return func(v *crdt.View, id string) []api.PublicURL {
		mu.Lock()
		defer mu.Unlock()
		if v != of {
			of, known = v, ofView(v, zone)
		}
		var out []api.PublicURL
		for _, u := range known[id] {
			out = append(out, api.PublicURL{URL: u.URL, Own: u.Own, Nodes: u.Nodes, Addresses: append([]string{}, u.Addresses...)})
		}
		return out
	}
}
