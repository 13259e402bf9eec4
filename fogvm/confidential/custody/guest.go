package custody

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/internal/wakeup"
)

// GuestConfig comes from the measured program, never from the host.
type GuestConfig struct {
	// Report asks the hardware for a report. It is nil in a simulation, where the host supplies one.
	Report func(data [64]byte) ([]byte, error)
	Vendor [][]byte // nil outside tests; see Verifier.Vendor
}

// Guest is the part of a replica or key keeper that gets and holds keys. It is safe for concurrent use.
type Guest struct {
	cfg     GuestConfig
	private ed25519.PrivateKey
	changed chan struct{}

	mu       sync.Mutex
	start    *Start     // nil before the first Call with one
	known    *knowledge // nil without start
	evidence Evidence
	keys     map[string]*heldKey // by instance
	failure  error
	unlocked *Unlocked
	disks    map[DiskRole]Mark // the accepted disks that need marks
	signed   Marks
}

type heldKey struct {
	key  instancekey.Key
	from []stmt.Key
}

// NewGuest returns a Guest with a new key.
func NewGuest(cfg GuestConfig) *Guest {
	_, private, _ := ed25519.GenerateKey(nil) // never fails (crypto/rand)
	return &Guest{cfg: cfg, private: private, changed: make(chan struct{}, 1), keys: map[string]*heldKey{}, disks: map[DiskRole]Mark{}}
}

// Changed receives a value after each Call that may have changed the results of other methods.
func (g *Guest) Changed() <-chan struct{} { return g.changed }

// Handle answers a Call of the guest's host.
func (g *Guest) Handle(c Call) (r Reply) {
	g.mu.Lock()
	defer g.mu.Unlock()
	var err error
	if r.Answer, err = g.handleFields(c); err != nil {
		r.Error = err.Error()
	}
	if c.Start != nil || c.News != nil || c.Answer != nil {
		g.tryUnlock()
		wakeup.Send(g.changed)
	}
	r.State = g.currentState()
	return r
}

func (g *Guest) handleFields(c Call) (*Answer, error) {
	if c.Start != nil && g.start == nil && g.failure == nil {
		g.failure = g.begin(*c.Start)
	}
	switch {
	case g.failure != nil:
		return nil, g.failure
	case g.start == nil && c == Call{}:
		return nil, nil
	case g.start == nil:
		return nil, errors.New("the guest has not been told its launch")
	}
	if c.News != nil {
		err := g.known.learn(*c.News)
		g.forgetKeys()
		if err != nil {
			return nil, err
		}
	}
	if c.Endorsement != nil {
		if err := g.endorse(*c.Endorsement); err != nil {
			return nil, err
		}
	}
	if c.Answer != nil {
		if err := g.accept(*c.Answer); err != nil {
			return nil, err
		}
	}
	if c.Request == nil {
		return nil, nil
	}
	held := g.keys[c.Request.Instance]
	if held == nil {
		return nil, errors.New("this guest does not have the key")
	}
	a, err := g.known.answer(*c.Request, held.key, g.evidence.Node)
	if err != nil {
		return nil, err
	}
	return &a, nil
}

func (g *Guest) begin(s Start) (err error) {
	if s.Network.Settings.Check() != nil || s.Network.ID() != s.Launch.Network {
		return errors.New("the launch names another network than the host")
	}
	e := Evidence{Launch: s.Launch, GuestKey: stmt.KeyOf(g.private)}
	if g.cfg.Report != nil {
		if e.Report, err = g.cfg.Report(ReportData(e.GuestKey)); err != nil {
			return fmt.Errorf("the processor gives no report: %w", err)
		}
		if err := checkOwnReport(e); err != nil {
			return err
		}
	}
	g.start, g.evidence = &s, e
	g.known = newKnowledge(s.Launch.Network, s.Network.Root, s.Launch.Owner, g.cfg.Vendor)
	return nil
}

// checkOwnReport is the guest's most important check. Without it, a host could record the owner's launch in the
// hardware, tell the guest one of its own, and then ask for reports as root in that guest.
func checkOwnReport(e Evidence) error {
	host, err1 := attest.HostDataOf(e.Report)
	data, err2 := attest.ReportDataOf(e.Report)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	if host != e.Launch.HostData() || data != ReportData(e.GuestKey) {
		return errors.New("the processor has recorded another launch than the host names")
	}
	return nil
}

// endorse completes the evidence. Certificates may change later, but the node may not.
func (g *Guest) endorse(with Endorsement) error {
	e := g.evidence
	if !e.Node.IsZero() && e.Node != with.Node {
		return errors.New("another node has signed this guest's key")
	}
	if g.cfg.Report != nil {
		with.Report = e.Report
	}
	e.Endorsement = with
	if err := errors.Join(e.checkSignature(), checkOwnReport(e)); err != nil {
		return err
	}
	g.evidence = e
	return nil
}

func (g *Guest) accept(a Answer) error {
	if g.evidence.Node.IsZero() {
		return errors.New("no node has signed this guest's key")
	}
	p, err := g.openParcel(a.Box)
	if err != nil {
		return fmt.Errorf("the answer: %w", err)
	}
	if l := g.start.Launch; !l.IsKeeper() && p.Instance != l.Instance {
		return errors.New("the answer is for another instance")
	}
	if err := g.known.learn(p.News); err != nil {
		return fmt.Errorf("the holder's statements: %w", err)
	}
	spec, err := confidentialSpec(g.known.state.View(), p.Instance)
	key := instancekey.Key(p.Key)
	switch {
	case err != nil:
		return err
	case key.Public() != spec.Grant.Key: // or the host could supply a key that it knows
		return errors.New("the answer does not contain the owner's key")
	case spec.Epoch < p.Epoch || spec.Epoch == p.Epoch && spec.Generation < p.Generation && !spec.Frozen:
		return errors.New("the holder knows a newer spec than this guest could learn")
	}
	if g.keys[p.Instance] == nil {
		g.keys[p.Instance] = &heldKey{key: key}
	}
	if held := g.keys[p.Instance]; !slices.Contains(held.from, p.From) {
		held.from = append(held.from, p.From)
	}
	return nil
}

func (g *Guest) openParcel(box []byte) (p parcel, err error) {
	r, err := seal.Reader(bytes.NewReader(box), g.private)
	if err != nil {
		return p, err
	}
	content, err := io.ReadAll(r) // no longer than box
	if err == nil {
		err = stmt.Unmarshal(content, &p)
	}
	if err == nil && len(p.Key) != len(instancekey.Key{}) {
		err = errors.New("it has no key")
	}
	return p, err
}

// forgetKeys makes a key keeper drop the keys of deleted instances.
func (g *Guest) forgetKeys() {
	view := g.known.state.View()
	if g.start.Launch.IsKeeper() {
		maps.DeleteFunc(g.keys, func(instance string, _ *heldKey) bool {
			_, exists := view.Instance(instance)
			return !exists
		})
	}
}

func (g *Guest) currentState() State {
	s := State{Unlocked: g.unlocked != nil, Marks: g.signed.Of(""), Keys: map[string][]stmt.Key{}}
	if g.start != nil {
		s.Evidence = new(g.evidence)
	}
	for instance, held := range g.keys {
		s.Keys[instance] = slices.Clone(held.from)
	}
	return s
}

// Evidence returns the guest's evidence, and the key that it proves. ok is false until the node has endorsed it.
func (g *Guest) Evidence() (e Evidence, key ed25519.PrivateKey, ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.evidence, g.private, !g.evidence.Node.IsZero()
}

// Statements returns the signed statements of View, in an order in which they apply. Do not modify them.
func (g *Guest) Statements() [][]byte {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.known == nil {
		return nil
	}
	return slices.Clone(g.known.state.Held())
}

// View returns the statements that the guest has verified, or nil before it knows its launch.
func (g *Guest) View() *crdt.View {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.known == nil {
		return nil
	}
	return g.known.state.View()
}
