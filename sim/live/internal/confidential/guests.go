package confidential

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/fogvm/confidential/keyrelay"
	"github.com/formthefog/formation/internal/lists"
)

const keeperID = "the key keeper"

func replicaID(slot int) string { return fmt.Sprint("replica ", slot) }

// guest is one boot of a replica or key keeper with the owner's runtime. No host can look into it.
type guest struct {
	*custody.Guest
	on       *node
	id, name string
	boot     int64
	start    custody.Start
	hardware attest.Evidence // set by its first call
	hasKey   atomic.Bool     // a replica also has enough answers
}

// keeperHost returns the true launch of a key keeper from the base of a pack.
func (f *Fleet) keeperHost(pack string) custodytest.Host {
	root, _, err := f.world.Roots(pack).Pack(pack)
	f.world.Must(err)
	return f.world.HostOf(f.cfg.Network, custody.KeeperLaunch(f.cfg.Network.ID(), f.spec.Owner, root.Base.String()), pack, custody.KeeperCPUs)
}

// replicaHost returns the true launch of a replica.
func (f *Fleet) replicaHost(slot int) custodytest.Host {
	root, _, err := f.world.Roots(f.spec.Pack).Pack(f.spec.Pack)
	f.world.Must(err)
	return f.world.HostOf(f.cfg.Network, custody.ReplicaLaunch(f.view, &f.spec, root, slot), f.spec.Pack, custody.CPUsOf(&f.spec))
}

// newGuest returns a guest that no relay knows yet.
func (f *Fleet) newGuest(n *node, id string, h custodytest.Host) *guest {
	g := &guest{on: n, id: id, name: fmt.Sprintf("%s on n%d", id, n.i), start: h.Start}
	g.Guest = custody.NewGuest(custody.GuestConfig{Vendor: f.world.Vendor(), Report: func(data [64]byte) (_ []byte, err error) {
		g.hardware, err = f.world.Attest(h, data)
		return g.hardware.Report, err
	}})
	return g
}

// addGuest shows a guest to its node's relay, in place of the one with that ID.
func (f *Fleet) addGuest(g *guest) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.boots++
	g.boot = f.boots
	g.on.guests = append(slices.DeleteFunc(g.on.guests, func(old *guest) bool { return old.id == g.id }), g)
}

func (f *Fleet) guestsOf(n *node) []*guest {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(n.guests)
}

// findGuest returns nil if the node has no such guest.
func (f *Fleet) findGuest(n *node, id string) *guest {
	g, _ := lists.Find(f.guestsOf(n), func(g *guest) bool { return g.id == id })
	return g
}

func (f *Fleet) listForRelay(n *node) (list []keyrelay.Guest) {
	for _, g := range f.guestsOf(n) {
		list = append(list, keyrelay.Guest{
			ID: g.id, Boot: g.boot, Start: g.start,
			Call:   func(_ context.Context, c custody.Call) (custody.Reply, error) { return f.call(g, c), nil },
			Attest: func(context.Context, custody.Evidence) (attest.Evidence, error) { return g.hardware, nil },
		})
	}
	return list
}

// call carries every message between a host and its guest, and checks the guest's reply.
func (f *Fleet) call(g *guest, c custody.Call) custody.Reply {
	isLying := f.isLying(g.on)
	if isLying && c.News != nil { // it replays the withdrawn release, and withholds the current one
		c.News = &custody.News{Statements: f.withdrawn.statements}
	}
	reply := g.Handle(c)
	f.overhear(g, c, reply)
	switch {
	case reply.Error == "":
	case c.Answer != nil:
		f.count("a guest refused a false answer")
	case c.Request != nil && c.Request.Evidence.GuestKey == thief && g.hasKey.Load() && isLying:
		f.count("a guest refused its own lying host")
	case c.Request != nil && c.Request.Evidence.GuestKey == thief && g.hasKey.Load():
		f.count("a guest on an honest host refused a liar")
	}
	unlocked, _ := g.Unlocked() // a guest that has failed keeps waiting
	if unlocked != nil && unlocked.Key != f.key {
		f.report(Fault{What: g.name + " has accepted another key than the owner's"})
	}
	if g.id == keeperID && len(reply.State.Keys[f.spec.ID]) > 0 {
		g.hasKey.Store(true)
	} else if unlocked != nil && !g.hasKey.Swap(true) && !g.on.isLiar && f.haveLiesBegun() {
		f.count("a replica got its key despite the liars")
	}
	return reply
}
