package reconcile

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/internal/lists"
)

// slotHomes tells a new claim which mesh addresses its slot has. They are in the slot's other
// claims. A slot may also lose its last claim, by scaling down or by the removal of its node; every
// node then remembers the addresses, because any of them may claim the slot next.
type slotHomes struct {
	path    string
	last    world.World
	vacated map[string]map[int]crdt.Home // by instance and slot
	isDirty bool                         // the file is out of date
}

// loadSlotHomes returns a usable slotHomes even with an error.
func loadSlotHomes(path string) (*slotHomes, error) {
	h := &slotHomes{path: path}
	err := jsonfile.ReadIfExists(path, &h.vacated)
	if err != nil || h.vacated == nil {
		h.vacated = map[string]map[int]crdt.Home{}
	}
	return h, err
}

// observe remembers the slots that have lost their last claim since the previous call.
func (h *slotHomes) observe(w world.World) {
	for id, before := range h.last.Claims { // any order: entries are independent
		now := w.Claims[id]
		if len(before) == 0 || len(now) == len(before) && &now[0] == &before[0] { // views share unchanged lists
			continue
		}
		for _, c := range before {
			if _, claimed := homeInClaims(w, id, c.Slot); claimed {
				continue
			}
			if home, ok := homeInClaims(h.last, id, c.Slot); ok {
				if h.vacated[id] == nil {
					h.vacated[id] = map[int]crdt.Home{}
				}
				h.vacated[id][c.Slot], h.isDirty = home, true
			}
		}
	}
	h.last = w
}

// save forgets the slots that are claimed again or deleted, and writes the others to the disk. w
// must be synchronised.
func (h *slotHomes) save(w world.World) error {
	for id, slots := range h.vacated { // any order: entries are independent
		for slot := range slots {
			if _, claimed := homeInClaims(w, id, slot); claimed || findSpec(w, id) == nil {
				delete(slots, slot)
				h.isDirty = true
			}
		}
		if len(slots) == 0 {
			delete(h.vacated, id)
		}
	}
	if !h.isDirty {
		return nil
	}
	if err := jsonfile.Write(h.path, h.vacated); err != nil {
		return fmt.Errorf("save the mesh addresses of vacant slots: %w", err)
	}
	h.isDirty = false
	return nil
}

// inherit gives each claim that this node has not published yet the home of its slot.
func (h *slotHomes) inherit(w world.World, claims []crdt.Claim) {
	for i := range claims {
		c := &claims[i]
		if slices.ContainsFunc(w.Claims[c.Instance], func(o crdt.Claim) bool { return o.Node == c.Node && o.Slot == c.Slot }) {
			continue
		}
		if home, ok := homeInClaims(w, c.Instance, c.Slot); ok {
			c.Home = home
		} else {
			c.Home = h.vacated[c.Instance][c.Slot]
		}
	}
}

// homeInClaims returns the home that the claims on a slot name. If they differ, the claim that
// programs have most likely looked up counts: one on a permitted node, a ready one, one with a
// guest on the mesh, and then the latest.
func homeInClaims(w world.World, instance string, slot int) (crdt.Home, bool) {
	s := findSpec(w, instance)
	claims := lists.Filter(w.Claims[instance], func(c crdt.Claim) bool { return c.Slot == slot && s != nil && c.Owner == s.Owner })
	if len(claims) == 0 {
		return crdt.Home{}, false
	}
	weight := func(c crdt.Claim) (n int) {
		for _, has := range []bool{w.MayRun(s, c.Node), c.Ready, c.MeshKey != ""} {
			n *= 2
			if has {
				n++
			}
		}
		return n
	}
	return homeOf(slices.MaxFunc(claims, func(a, b crdt.Claim) int {
		return cmp.Or(cmp.Compare(weight(a), weight(b)), cmp.Compare(a.Generation, b.Generation), a.Node.Compare(b.Node))
	})), true
}

// homeOf returns the home of a claim, also if that is the claim's own node.
func homeOf(c crdt.Claim) crdt.Home {
	if c.Home.Node.IsZero() {
		return crdt.Home{Node: c.Node, Address: c.Address}
	}
	return crdt.Home{Node: c.Home.Node, Address: c.Home.Address}
}

// findSpec returns nil for an unknown instance.
func findSpec(w world.World, id string) *appspec.Spec {
	i, ok := slices.BinarySearchFunc(w.Instances, id, func(s appspec.Spec, id string) int { return cmp.Compare(s.ID, id) })
	if !ok {
		return nil
	}
	return &w.Instances[i]
}
