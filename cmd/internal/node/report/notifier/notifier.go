// Package notifier tells owners' webhooks what needs attention, and its end.
//
// A node calls, because the owner's machine may be off. The nodes do not vote on which one: a vote would need a
// majority just when the owner most wants to hear.
//
// Guarantees: a node connects only where the owner's guests could. Among nodes that reach each other, one tells each
// event: the first live one that the owner's statement names. A message that fails is repeated while it is true.
//
// Not guaranteed: each side of a partition tells what it sees. A node that returns may repeat what began meanwhile.
package notifier

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/attention"
	"github.com/formthefog/formation/cmd/internal/protocol/webhook"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

// KindFailed is the kind of the event for the first of a webhook's failures in a row.
const KindFailed = "webhook-failed"

const (
	tick       = 5 * time.Second
	maxBackOff = 10 * time.Minute
)

// Config has the parts of the node. All are required.
type Config struct {
	Key  ed25519.PrivateKey
	Name string
	File string // remembers what was told across restarts
	// Statements returns those that name this node. known is false until the node has synchronised its state.
	Statements func() (list []crdt.Sealed, known bool)
	Read       func(owner stmt.Key) ([]api.Node, []api.Instance)
	// CheckDuties returns the findings about the backups and jobs of an instance that this node is in charge of.
	CheckDuties func(ctx context.Context, i api.Instance) []attention.Finding
	// IsStranger is true for an owner to whom only its own nodes matter.
	IsStranger func(owner stmt.Key) bool
	// Call is the function Call under the rules for an owner's guests.
	Call    func(ctx context.Context, owner stmt.Key, h webhook.Hook, body []byte) error
	Dial    func(ctx context.Context, node stmt.Key) (net.Conn, error) // opens a stream of Proto
	OnEvent func(owner stmt.Key, kind, text string)
	Logger  *slog.Logger
}

// Notifier calls the webhooks.
type Notifier struct {
	cfg     Config
	self    stmt.Key
	trials  *rate.Limiter
	relayed *rate.Limiter
	opened  map[[32]byte][]webhook.Hook // by the hash of their box
	watches map[string]*watch           // by owner and webhook
	saved   string
}

// watch is one webhook. Only its topics are saved.
type watch struct {
	Topics topics `json:"topics"`

	backOff time.Duration
	retryAt time.Time
}

// New reads Config.File.
func New(c Config) *Notifier {
	n := &Notifier{cfg: c, self: stmt.KeyOf(c.Key), trials: rate.NewLimiter(1, 20), relayed: rate.NewLimiter(1, 20)}
	if err := jsonfile.ReadIfExists(c.File, &n.watches); err != nil { // at worst, the node repeats itself
		c.Logger.Warn("cannot read what the webhooks were told", "err", err)
		n.watches = nil
	}
	return n
}

// Run works until ctx ends.
func (n *Notifier) Run(ctx context.Context) {
	for range wakeup.Every(ctx, tick) {
		if list, known := n.cfg.Statements(); known && len(list)+len(n.watches) > 0 {
			n.step(ctx, list)
			n.save()
		}
	}
}

func (n *Notifier) step(ctx context.Context, list []crdt.Sealed) {
	var calls sync.WaitGroup
	defer calls.Wait()
	opened, watches := map[[32]byte][]webhook.Hook{}, map[string]*watch{}
	for _, w := range list {
		box := sha256.Sum256(w.Box)
		hooks, isOpen := n.opened[box]
		if !isOpen {
			var err error
			if hooks, err = webhook.Open(w, n.cfg.Key); err != nil {
				n.cfg.OnEvent(w.Owner, KindFailed, "cannot read the webhooks of an owner: "+err.Error())
			}
		}
		opened[box] = hooks
		s := n.observe(ctx, w)
		others := lists.Filter(w.Nodes, func(k stmt.Key) bool { return k != n.self && !s.isDead(k) })
		for _, h := range lists.Unique(hooks) {
			name := w.Owner.String() + " " + h.ID()
			one := n.watches[name]
			if one == nil || one.Topics == nil {
				one = &watch{Topics: topics{}}
			}
			if watches[name] != nil {
				continue // another URL has the same ID
			}
			watches[name] = one
			if due := one.Topics.update(s, time.Now()); len(due) > 0 && !time.Now().Before(one.retryAt) {
				calls.Go(func() { n.tell(ctx, w.Owner, h, one, due[:min(len(due), webhook.MaxEvents)], others) })
			}
		}
	}
	n.opened, n.watches = opened, watches
}

// observe applies the rules of form ls --attention. It leaves out the risks that the owner may have chosen.
func (n *Notifier) observe(ctx context.Context, w crdt.Sealed) scene {
	nodes, instances := n.cfg.Read(w.Owner)
	byKey, isOwn, runsHere := map[stmt.Key]api.Node{}, map[stmt.Key]bool{}, map[string]bool{}
	for _, node := range nodes {
		byKey[node.Key], isOwn[node.Key] = node, slices.Contains(w.Nodes, node.Key)
	}
	s := scene{self: n.self, shared: attention.Find(nodes, instances), runsHere: func(app string) bool { return runsHere[app] }}
	for _, i := range instances {
		for _, r := range i.Replicas {
			isOwn[r.Node], runsHere[i.ID] = true, runsHere[i.ID] || r.Node == n.self
		}
		if runsHere[i.ID] {
			s.local = append(s.local, n.cfg.CheckDuties(ctx, i)...)
		}
	}
	s.isDead = func(k stmt.Key) bool { return byKey[k].Key != k || byKey[k].Live == "dead" }
	// A node with a broken disk may count as dead without knowing it, so it yields.
	s.speakers = lists.Filter(w.Nodes, func(k stmt.Key) bool { return !s.isDead(k) && !nodelabel.Unwritable(byKey[k].Labels) })
	isAnyDead := slices.ContainsFunc(s.shared, func(f attention.Finding) bool { return f.Kind == attention.NodeDead && isOwn[f.Node] })
	s.matters = func(f attention.Finding) bool {
		return f.Severity != attention.Notice && (f.Node.IsZero() || isOwn[f.Node] || !n.cfg.IsStranger(w.Owner)) &&
			(f.Kind != attention.CopiesMissing || !isAnyDead) // the death says it all
	}
	return s
}

func (n *Notifier) tell(ctx context.Context, owner stmt.Key, h webhook.Hook, w *watch, keys []string, others []stmt.Key) {
	events := lists.Map(keys, func(key string) webhook.Event { return w.Topics[key].event() })
	if err := n.deliver(ctx, h, message{owner, h.ID(), events}, others); err != nil {
		if w.backOff == 0 && ctx.Err() == nil {
			n.cfg.OnEvent(owner, KindFailed, fmt.Sprintf("cannot call the webhook %s: %v", h.ID(), withoutAddress(err)))
		}
		w.backOff = min(max(2*w.backOff, tick), maxBackOff)
		w.retryAt = time.Now().Add(w.backOff)
		return
	}
	w.backOff = 0
	for _, key := range keys {
		w.Topics.markTold(key, n.self)
	}
}

// withoutAddress keeps the webhook's host out of an event, which the node's operator sees.
func withoutAddress(err error) error {
	if dial, ok := errors.AsType[*net.OpError](err); ok {
		return dial.Err
	}
	return err
}

// save writes the file if the told topics have changed.
func (n *Notifier) save() {
	var told []string
	for name, w := range n.watches { // any order: sorted below
		for key, t := range w.Topics {
			if !t.ToldBy.IsZero() {
				told = append(told, name+key)
			}
		}
	}
	slices.Sort(told)
	if now := strings.Join(told, "\n") + "."; now != n.saved {
		if err := jsonfile.Write(n.cfg.File, n.watches); err != nil {
			n.cfg.Logger.Warn("cannot save what the webhooks were told", "err", err)
		}
		n.saved = now
	}
}

// Try implements api.Config.TryWebhook.
func (n *Notifier) Try(ctx context.Context, owner stmt.Key, trial api.WebhookTrial) error {
	h, err := webhook.Parse(trial.URL)
	if err != nil {
		return api.Problemf(api.ExitUsage, "%v", err)
	}
	if !n.trials.Allow() {
		return api.Problemf(api.ExitUnreachable, "the node has tried too many webhooks; try again in a minute")
	}
	if trial.Send {
		test := attention.Finding{Severity: attention.Notice, Kind: webhook.Test, Name: n.cfg.Name, Text: "Formation will report here what needs attention"}
		err = n.post(ctx, h, message{Owner: owner, Events: []webhook.Event{{State: webhook.Test, Finding: test}}})
	} else {
		err = n.cfg.Call(ctx, owner, h, nil)
	}
	switch {
	case errors.Is(err, ErrNotAllowed):
		return api.Problemf(api.ExitNotAllowed, "%v", withoutAddress(err))
	case err != nil:
		return api.Problemf(api.ExitFailed, "%v", err)
	}
	return nil
}
