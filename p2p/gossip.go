package p2p

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"sync"
	"time"

	pubsub "github.com/libp2p/go-libp2p-pubsub"
	pb "github.com/libp2p/go-libp2p-pubsub/pb"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/panics"
)

const (
	// gossipQueue is the length of the validation queue and of each peer's outbound queue. The
	// library's default of 32 loses messages at 20 per second.
	gossipQueue = 512
	// maxTopics limits the topics that one peer may subscribe to.
	maxTopics       = 128
	validateTimeout = 5 * time.Second
)

// gossip wraps pubsub with this network's topic names and peer scores.
type gossip struct {
	ps      *pubsub.PubSub
	host    *gossipHost
	self    peer.ID
	network string
	repute  *reputation
	offence func(p peer.ID, what string)

	mu     sync.Mutex
	topics map[string]*pubsub.Topic
	subbed map[string]bool
}

// subscribedTopics returns the full names of the topics that have a subscription.
func (g *gossip) subscribedTopics() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	out := make([]string, 0, len(g.subbed))
	for t := range g.subbed {
		out = append(out, g.fullTopicName(t))
	}
	return out
}

func newGossip(
	ctx context.Context, h *gossipHost, short string, now func() time.Time, near *rttTable, trace pubsub.RawTracer, offence func(p peer.ID, what string),
) (*gossip, error) {
	g := &gossip{
		host: h, self: h.ID(), network: short, repute: newReputation(now), offence: offence,
		topics: make(map[string]*pubsub.Topic), subbed: make(map[string]bool),
	}
	ours := regexp.MustCompile("^" + regexp.QuoteMeta("/formd/") + ".+" + regexp.QuoteMeta("/"+short) + "$")
	var traced []pubsub.Option
	if trace != nil {
		traced = append(traced, pubsub.WithRawTracer(trace))
	}
	ps, err := pubsub.NewGossipSub(ctx, h, append(traced,
		pubsub.WithMessageSignaturePolicy(pubsub.StrictNoSign),
		pubsub.WithNoAuthor(),
		pubsub.WithMessageIdFn(messageID),
		pubsub.WithMaxMessageSize(MaxGossip+4096), // room for the RPC's control data
		pubsub.WithPeerOutboundQueueSize(gossipQueue),
		pubsub.WithValidateQueueSize(gossipQueue),
		pubsub.WithFloodPublish(true),
		pubsub.WithSubscriptionFilter(pubsub.WrapLimitSubscriptionFilter(pubsub.NewRegexpSubscriptionFilter(ours), maxTopics)),
		pubsub.WithPeerScore(scoreParams(g.repute, near)),
	)...)
	if err != nil {
		return nil, fmt.Errorf("p2p: start gossip: %w", err)
	}
	g.ps = ps
	return g, nil
}

// messageID hashes the content, so that copies from different routes or publishers count as one.
func messageID(m *pb.Message) string {
	h := sha256.New()
	h.Write([]byte(m.GetTopic()))
	h.Write([]byte{0})
	h.Write(m.GetData())
	return string(h.Sum(nil)[:20])
}

// scoreParams is deliberately lenient. A swarm of three needs every peer, and the usual scores for
// public networks (delivery rates, one IP per peer, time in the gossip mesh) punish quiet peers and peers on
// one LAN. Only two things lower a score: messages that the validators reject (see reputation), and
// violations of the router's rules. Among the other peers, near ones score up to one point more.
// The library then keeps some near peers when it prunes its gossip mesh, and grafts some when it has too
// few. docs/explanation/scale.md has the reasons.
func scoreParams(r *reputation, n *rttTable) (*pubsub.PeerScoreParams, *pubsub.PeerScoreThresholds) {
	return &pubsub.PeerScoreParams{
		SkipAtomicValidation:      true,
		AppSpecificScore:          func(p peer.ID) float64 { return peerScore(r.peerScore(p), n.nearnessOf(p)) },
		AppSpecificWeight:         1,
		BehaviourPenaltyWeight:    -1,
		BehaviourPenaltyThreshold: 10,
		BehaviourPenaltyDecay:     0.8,
		DecayInterval:             10 * time.Second,
		DecayToZero:               0.1,
		RetainScore:               10 * time.Minute,
	}, &pubsub.PeerScoreThresholds{
		SkipAtomicValidation: true,
		GossipThreshold:      -100,
		PublishThreshold:     -200,
		GraylistThreshold:    -300,

		OpportunisticGraftThreshold: NearEnough,
	}
}

// peerScore combines reputation and nearness. Nearness never offsets a bad reputation.
func peerScore(repute, nearness float64) float64 {
	if repute < 0 {
		return repute
	}
	return nearness
}

func (g *gossip) fullTopicName(topic string) string { return "/formd/" + topic + "/" + g.network }

func (g *gossip) joinTopic(topic string) (*pubsub.Topic, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if t := g.topics[topic]; t != nil {
		return t, nil
	}
	t, err := g.ps.Join(g.fullTopicName(topic))
	if err != nil {
		return nil, fmt.Errorf("join topic %s: %w", topic, err)
	}
	g.topics[topic] = t
	return t, nil
}

func (g *gossip) publishMessage(ctx context.Context, topic string, msg []byte) error {
	if len(msg) > MaxGossip {
		return fmt.Errorf("publish %d bytes to %s: %w", len(msg), topic, ErrTooLarge)
	}
	t, err := g.joinTopic(topic)
	if err != nil {
		return err
	}
	if err := t.Publish(ctx, msg); err != nil {
		return fmt.Errorf("publish to %s: %w", topic, err)
	}
	return nil
}

// subscribeTopic registers the validator before it announces the subscription.
func (g *gossip) subscribeTopic(topic string, validate func(context.Context, peer.ID, []byte) bool) (cancel func(), err error) {
	t, err := g.joinTopic(topic)
	if err != nil {
		return nil, err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.subbed[topic] {
		return nil, fmt.Errorf("subscribe to %s: %w", topic, ErrSubscribed)
	}
	check := func(ctx context.Context, from peer.ID, m *pubsub.Message) (result pubsub.ValidationResult) {
		// Do not forward a message that caused a panic: other nodes have the same bug.
		defer panics.Contain(panics.Gossip, func(error) { result = pubsub.ValidationIgnore })
		if from == g.self {
			return pubsub.ValidationAccept
		}
		if len(m.Data) > MaxGossip {
			g.offence(from, "size")
			return pubsub.ValidationReject
		}
		ok := validate(ctx, from, m.Data)
		g.repute.countMessage(from, ok)
		if !ok {
			// Ignore rather than reject: honest peers also send stale and unknown messages.
			return pubsub.ValidationIgnore
		}
		return pubsub.ValidationAccept
	}
	if err := g.ps.RegisterTopicValidator(g.fullTopicName(topic), check, pubsub.WithValidatorTimeout(validateTimeout)); err != nil {
		return nil, fmt.Errorf("subscribe to %s: %w", topic, err)
	}
	// Relay joins and forwards the topic without a reader. The validator consumes the messages.
	stop, err := t.Relay()
	if err != nil {
		return nil, fmt.Errorf("subscribe to %s: %w", topic, err)
	}
	g.subbed[topic] = true
	return func() {
		stop()
		g.mu.Lock()
		defer g.mu.Unlock()
		delete(g.subbed, topic)
		// This fails only if pubsub has stopped, which also removes the validator.
		_ = g.ps.UnregisterTopicValidator(g.fullTopicName(topic))
	}, nil
}

// reputation counts each peer's accepted and rejected messages. Counts halve every
// reputationHalfLife, so a peer that stops sending junk recovers.
type reputation struct {
	now   func() time.Time
	mu    sync.Mutex
	peers map[peer.ID]*messageCounts
}

type messageCounts struct {
	good, bad float64
	at        time.Time
}

const (
	reputationHalfLife = 30 * time.Second
	// junkFree is how many rejected messages cost nothing. More are also free while at least a
	// third of a peer's messages are accepted.
	junkFree = 64
	// maxReputations limits the table. The peer that has been idle longest is evicted.
	maxReputations = 1024
)

func newReputation(now func() time.Time) *reputation {
	return &reputation{now: now, peers: make(map[peer.ID]*messageCounts)}
}

func (r *reputation) countMessage(p peer.ID, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	rec := r.peers[p]
	if rec == nil {
		r.evictIfFull()
		rec = &messageCounts{at: r.now()}
		r.peers[p] = rec
	}
	rec.decayTo(r.now())
	if ok {
		rec.good++
	} else {
		rec.bad++
	}
}

func (r *reputation) evictIfFull() {
	if len(r.peers) < maxReputations {
		return
	}
	oldest := slices.MinFunc(slices.Collect(maps.Keys(r.peers)), func(a, b peer.ID) int { return r.peers[a].at.Compare(r.peers[b].at) })
	delete(r.peers, oldest)
}

func (rec *messageCounts) decayTo(now time.Time) {
	for ; now.Sub(rec.at) >= reputationHalfLife && rec.good+rec.bad > 0.01; rec.at = rec.at.Add(reputationHalfLife) {
		rec.good /= 2
		rec.bad /= 2
	}
	if rec.good+rec.bad <= 0.01 {
		rec.at = now
	}
}

// peerScore is minus the number of rejected messages if the peer exceeds junkFree, and otherwise 0.
func (r *reputation) peerScore(p peer.ID) float64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	rec := r.peers[p]
	if rec == nil {
		return 0
	}
	rec.decayTo(r.now())
	if rec.bad <= junkFree || rec.bad <= 2*rec.good {
		return 0
	}
	return -rec.bad
}
