package ingress

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/sitelink"
	"github.com/formthefog/formation/internal/wakeup"
)

// A guest orders its certificate itself, but only when an ingress tells it to. The ingress asks one replica at
// a time, so it knows whom a challenge is for, and it counts the orders across the guests' restarts.

// guestInfo is what a backend has said about one name. It is not modified after noteGuest.
type guestInfo struct {
	sitelink.Status
	chain sitelink.Chain // for its key; nil: it shows a self-signed certificate
}

// guestOrders is the state of one name's orders. Ingress.mu protects it.
type guestOrders struct {
	isBusy   bool     // a goroutine is certifying the replicas
	asker    *backend // has the order under way
	id       string
	failures int
	err      error     // of the last order
	next     time.Time // earliest time of the next order
}

func (b *backend) knownGuest(name string) *guestInfo {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.guests[name]
}

// noteGuest keeps a certificate that an order has brought since the guest was asked.
func (b *backend) noteGuest(name string, info *guestInfo) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if before := b.guests[name]; info.chain == nil && before != nil && isUsable(before.chain, name, info.Key) {
		info.chain = before.chain
	}
	b.guests[name] = info
}

// talkToGuest sends a Hello, and closes the connection when talk returns or ctx ends.
func (b *backend) talkToGuest(ctx context.Context, h sitelink.Hello, talk func(net.Conn) error) error {
	c, err := b.dial(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	if err := sitelink.WriteMessage(c, h); err != nil {
		return err
	}
	return talk(c)
}

// askGuest returns nil if the guest does not answer.
func (g *Ingress) askGuest(ctx context.Context, b *backend, name string) *guestInfo {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	info := &guestInfo{}
	err := b.talkToGuest(ctx, sitelink.Hello{Kind: sitelink.KindStatus, Name: name}, func(c net.Conn) error { return sitelink.ReadMessage(c, &info.Status) })
	if err != nil {
		g.log.Debug("a guest does not tell its key", "domain", name, "err", err)
		return nil
	}
	if before := b.knownGuest(name); before != nil && bytes.Equal(before.Key, info.Key) && !isDue(before.chain) {
		info.chain = before.chain
	} else if g.cfg.Certificates != nil {
		info.chain = g.cfg.Certificates.findGuestChain(name, info.Status)
	}
	b.noteGuest(name, info)
	return info
}

// certificateOf asks a new guest first, so that its first visitor gets the stored certificate too.
func (g *Ingress) certificateOf(ctx context.Context, b *backend, name string) sitelink.Chain {
	info := b.knownGuest(name)
	if info == nil {
		info = g.askGuest(ctx, b, name)
	}
	if info == nil {
		return nil
	}
	return info.chain
}

// findOrderingGuest returns the replica that awaits a challenge, or nil. id is "" for the order of another ingress.
func (g *Ingress) findOrderingGuest(ctx context.Context, name string) (_ *backend, id string) {
	g.mu.Lock()
	s, own := g.guests[name], guestOrders{}
	if o := g.guestOrders[name]; o != nil {
		own = *o
	}
	g.mu.Unlock()
	if own.asker != nil || s == nil {
		return own.asker, own.id
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	for _, b := range s.backends {
		if info := g.askGuest(ctx, b, name); info != nil && info.Ordering {
			return b, ""
		}
	}
	return nil, ""
}

// maintainGuestCertificates looks at each guest when it is new, and then once per renewInterval.
func (g *Ingress) maintainGuestCertificates(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	tick := time.NewTicker(renewInterval / 4)
	defer tick.Stop()
	for ctx.Err() == nil {
		for name, s := range g.claimGuestSites() {
			running.Go(func() {
				defer panics.Contain(panics.Stream, nil)
				defer wakeup.Send(g.wakeGuests) // a replica may have been added meanwhile
				defer g.changeGuestOrders(name, func(o *guestOrders) { o.isBusy = false })
				g.certifyGuests(ctx, name, s)
			})
		}
		wakeup.WaitEither(ctx, g.wakeGuests, tick.C)
	}
}

// needsLook reports whether the ingress has not seen to a replica's certificate for renewInterval.
func (s *service) needsLook(name string) bool {
	return slices.ContainsFunc(s.backends, func(b *backend) bool {
		b.mu.Lock()
		defer b.mu.Unlock()
		return time.Since(b.certified[name]) >= renewInterval
	})
}

// claimGuestSites marks the sites that need a look as busy, and returns them.
func (g *Ingress) claimGuestSites() map[string]*service {
	g.mu.Lock()
	defer g.mu.Unlock()
	maps.DeleteFunc(g.guestOrders, func(name string, o *guestOrders) bool {
		return g.guests[name] == nil && !o.isBusy && time.Now().After(o.next)
	})
	due := map[string]*service{}
	for name, s := range g.guests {
		if g.guestOrders[name] == nil {
			g.guestOrders[name] = &guestOrders{}
		}
		if o := g.guestOrders[name]; !o.isBusy && s.needsLook(name) {
			o.isBusy, due[name] = true, s
		}
	}
	return due
}

func (g *Ingress) changeGuestOrders(name string, change func(*guestOrders)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	change(g.guestOrders[name]) // a busy one is never deleted
}

func (g *Ingress) certifyGuests(ctx context.Context, name string, s *service) {
	g.awaitOtherOrders(ctx, name, s)
	for _, b := range s.backends {
		b.mu.Lock()
		b.certified[name] = time.Now()
		b.mu.Unlock()
		var isPaused bool
		g.changeGuestOrders(name, func(o *guestOrders) { isPaused = time.Now().Before(o.next) })
		info := b.knownGuest(name)
		if isPaused || info == nil || !isDue(info.chain) && !g.cfg.Certificates.isRecalled(leafOf(info.chain)) || g.cfg.Certificates.acme == nil {
			continue
		}
		err := g.orderForGuest(ctx, name, s, b, *info)
		g.changeGuestOrders(name, func(o *guestOrders) {
			switch o.asker, o.id, o.err = nil, "", err; {
			case err == nil:
				o.failures = 0
				g.log.Info("a guest got a certificate", "domain", name)
			case ctx.Err() != nil:
			case errors.Is(err, ErrResolvesElsewhere):
				g.log.Debug("no certificate for a guest", "domain", name, "err", err)
			default:
				o.next = time.Now().Add(g.cfg.Certificates.backoffAfter(o.failures))
				if !errors.Is(err, errTooManyOrders) {
					o.failures++
				}
				g.log.Warn("no certificate for a guest", "domain", name, "err", err, "next", o.next)
			}
		})
	}
}

// awaitOtherOrders asks all replicas, until none has an order of another ingress or otherNodesTimeout has passed.
func (g *Ingress) awaitOtherOrders(ctx context.Context, name string, s *service) {
	for began := time.Now(); ; {
		isOrdering := false
		for _, b := range s.backends {
			if info := g.askGuest(ctx, b, name); info != nil && info.Ordering {
				isOrdering = true
			}
		}
		if !isOrdering || time.Since(began) >= otherNodesTimeout || !wakeup.Sleep(ctx, otherNodesTimeout/20) {
			return
		}
	}
}

func (g *Ingress) orderForGuest(ctx context.Context, name string, s *service, b *backend, info guestInfo) error {
	c := g.cfg.Certificates
	if !wakeup.Put(ctx, c.orderSlots, struct{}{}) {
		return ctx.Err()
	}
	defer func() { <-c.orderSlots }()
	ctx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()
	if err := c.checkGuestOrder(ctx, name, s.owner, len(s.backends)); err != nil {
		return err
	}
	hello := sitelink.Hello{Kind: sitelink.KindOrder, Name: name, Directory: c.cfg.Directory, Order: rand.Text()}
	g.changeGuestOrders(name, func(o *guestOrders) { o.asker, o.id = b, hello.Order })
	err := b.talkToGuest(ctx, hello, func(conn net.Conn) (err error) {
		info.chain, err = c.relayOrder(ctx, conn)
		return err
	})
	if err == nil && !isUsable(info.chain, name, info.Key) {
		err = errors.New("the guest's certificate does not fit its name and key")
	}
	if err != nil {
		c.failed.Add(1)
		return err
	}
	c.obtained.Add(1)
	b.noteGuest(name, &info)
	if err := c.storeGuestChain(name, info.Key, info.chain); err != nil {
		return fmt.Errorf("store the certificate: %w", err)
	}
	return nil
}
