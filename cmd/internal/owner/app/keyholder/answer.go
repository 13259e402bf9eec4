// Package keyholder gives the key of a confidential instance to its guests, as their owner.
//
// Only a guest whose evidence meets the instance's grant gets the key. A limited key gives none.
package keyholder

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
)

// The owner is a holder of each confidential instance's key; see package custody.

const (
	// RoundPause is the time between two rounds of answers.
	RoundPause = 500 * time.Millisecond
	// refusalPatience is how long a refusal must last before it ends a wait. The statements that mend it may be on
	// their way, or the guest may be about to be replaced.
	refusalPatience = 10 * time.Second
	// KeeperPatience is how long a ship waits for the last key keepers once most have the key.
	KeeperPatience = 20 * time.Second
	// maxRequests limits the requests of one node in one round.
	maxRequests = 2*appspec.MaxReplicas + 2
)

// keyHolder is the state of the owner's answers for one instance.
type keyHolder struct {
	mu         sync.Mutex // held during a round
	refusals   map[stmt.Key]*keyRefusal
	given      int
	accepted   []int // see AcceptAnyDisk
	toldVoters bool
	diskAt     time.Time // since when a replica refuses its disk; zero if none does
}

// keyRefusal is why a guest has not got the key.
type keyRefusal struct {
	text      string
	isReplica bool
	since     time.Time
}

// keyHolders has a *keyHolder for each instance ID.
type keyHolders struct{ sync.Map }

func holderOf(c *client.Client, id string) *keyHolder {
	h, _ := client.State[keyHolders](c).LoadOrStore(id, &keyHolder{})
	return h.(*keyHolder)
}

// CountGiven returns how many guests of an instance have got the key from this client.
func CountGiven(c *client.Client, id string) int {
	h := holderOf(c, id)
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.given
}

// AskForRequests returns the reports of the nodes that answer in time.
func AskForRequests(ctx context.Context, c *client.Client, id string, nodes []stmt.Key, limit time.Duration) map[stmt.Key]api.KeyRequests {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var mu sync.Mutex
	reports := map[stmt.Key]api.KeyRequests{}
	var g errgroup.Group
	g.SetLimit(16)
	for _, key := range nodes[:min(len(nodes), 2*client.MaxSurveyNodes)] {
		g.Go(func() error {
			node, err := c.APIOf(ctx, key)
			var report api.KeyRequests
			if err == nil {
				report, err = node.KeyRequests(ctx, id)
			}
			if err != nil {
				c.Logger().Debug("no key requests", "node", key, "err", err)
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			reports[key] = report
			return nil
		})
	}
	_ = g.Wait() // no call fails
	return reports
}

// Round is what the nodes have reported before one round of answers.
type Round struct {
	Keepers, Holders []stmt.Key // of the nodes that have answered
	Waiting          int        // guests that had asked for the key, and were not refused
	Reports          map[stmt.Key]api.KeyRequests
}

// Answer gives the instance's key to each guest that asks for it with valid evidence. A limited key only looks.
func Answer(ctx context.Context, c *client.Client, i api.Instance) (round Round, err error) {
	h := holderOf(c, i.ID)
	h.mu.Lock()
	defer h.mu.Unlock()
	asked := appinfo.LiveHosts(i)
	reports := AskForRequests(ctx, c, i.ID, asked, client.SurveyTimeout)
	var keepers []stmt.Key
	for _, r := range reports {
		keepers = appinfo.SortedKeys(keepers, r.Keepers)
	}
	maps.Copy(reports, AskForRequests(ctx, c, i.ID, appinfo.WithoutKeys(keepers, asked), client.BriefSurveyTimeout))
	round.Reports = reports
	for node, r := range reports {
		round.Waiting += len(r.Requests)
		if slices.Contains(keepers, node) {
			round.Keepers = append(round.Keepers, node)
			if slices.Contains(r.Holders, node) {
				round.Holders = append(round.Holders, node)
			}
		}
	}
	if limited, err := c.HasLimitedKey(); err != nil || limited || round.Waiting == 0 {
		h.refusals = nil
		return round, cmp.Or(err, ctx.Err())
	}
	owner, err := informHolder(ctx, c, i, reports, appinfo.SortedKeys(asked, keepers))
	if err != nil {
		return round, err
	}
	spec, _ := owner.View().Instance(i.ID)
	votes, hasMajority := countVoters(spec, reports)
	refusals := map[stmt.Key]*keyRefusal{}
	for node, report := range reports {
		for _, r := range report.Requests[:min(len(report.Requests), maxRequests)] {
			if !hasMajority && h.needsVoters(r.Evidence.Launch) {
				if !h.toldVoters {
					progress.Note(ctx, client.KindConfidential,
						"only %d of the %d voters of %s reply, so its guests wait for their key: a majority must say which disk is the latest\n"+
							"hint: if the others are lost, and you accept an older or empty disk: {form secret sync %[3]s --accept-disk --replica N}",
						votes, len(spec.Voters), spec.Name)
				}
				h.toldVoters = true
				continue
			}
			err := answerGuest(ctx, c, owner, node, i.ID, r)
			switch {
			case ctx.Err() != nil:
				return round, ctx.Err()
			case err == nil:
				h.given++
				continue
			}
			round.Waiting--
			if errors.Is(err, custody.ErrNotGranted) { // a guest of an earlier release, which its node will replace
				continue
			}
			refusal := &keyRefusal{
				fmt.Sprintf("%s on %s does not get its key: %s", guestName(i.Name, r.Evidence.Launch), c.NodeName(ctx, node), guestwire.ClipReason(err.Error())),
				!r.Evidence.Launch.IsKeeper(), time.Now(),
			}
			if old := h.refusals[r.Evidence.GuestKey]; old != nil && old.text == refusal.text {
				refusal = old
			} else {
				progress.Warn(ctx, client.KindConfidential, "%s", refusal.text)
			}
			refusals[r.Evidence.GuestKey] = refusal
		}
	}
	h.refusals = refusals
	return round, nil
}

func guestName(instance string, l custody.Launch) string {
	if l.IsKeeper() {
		return "the key keeper of " + instance
	}
	return fmt.Sprintf("%s/%d", instance, l.Slot)
}

func answerGuest(ctx context.Context, c *client.Client, owner *custody.Owner, node stmt.Key, id string, r custody.Request) error {
	r.Instance = id // only this instance's statements are known to be current
	answer, err := owner.Answer(r)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	peer, err := c.APIOf(ctx, node)
	if err != nil {
		return err
	}
	return peer.AnswerKeys(ctx, id, []custody.Answer{answer})
}

// informHolder returns a holder that knows the statements and marks of all hosts that answer. One answer of the
// owner unlocks a guest, so a single host must not choose which marks it sees.
func informHolder(ctx context.Context, c *client.Client, i api.Instance, reports map[stmt.Key]api.KeyRequests, asked []stmt.Key) (*custody.Owner, error) {
	key, err := c.Key()
	if err != nil {
		return nil, err
	}
	network, err := c.Network(ctx)
	if err != nil {
		return nil, err
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return nil, err
	}
	if self.Network.NetworkID() != network {
		return nil, fmt.Errorf("%w: the peer reports a root key that does not belong to network %s", swarm.ErrNetwork, network.Short())
	}
	spec, err := c.VerifiedSpec(ctx, i.ID)
	if err != nil {
		return nil, err
	}
	hosts, err := hosting.Load(ctx, c, spec)
	if err != nil {
		return nil, err
	}
	var others []stmt.Key
	for _, n := range hosts.Allowed() {
		if slices.Contains(spec.Operators, n.Key) || n.Live != "dead" && n.Labels[nodelabel.Confidential] != "" {
			others = append(others, n.Key)
		}
	}
	maps.Copy(reports, AskForRequests(ctx, c, i.ID, appinfo.WithoutKeys(appinfo.SortedKeys(others, spec.Voters), asked), client.BriefSurveyTimeout))
	if err := addFirstRevocationLists(ctx, c, i, spec.Grant, reports); err != nil {
		return nil, err
	}
	own, err := c.API().OwnerStatements(ctx, spec.Owner)
	if err != nil {
		return nil, err
	}
	owner := custody.NewOwner(network, self.Network.Root, key, nil)
	learn := func(from stmt.Key, news custody.News) {
		if err := owner.Learn(news); err != nil {
			c.Logger().Debug("a node has sent invalid news", "node", from, "err", err)
		}
	}
	learn(self.Node.Key, custody.News{Statements: own}) // first, because a host could use up the holder's room
	for node, r := range reports {
		learn(node, custody.News{Statements: r.News.Statements})
	}
	for node, r := range reports {
		learn(node, custody.News{Marks: r.News.Marks})
	}
	spec, exists := owner.View().Instance(i.ID)
	if !exists {
		return nil, fmt.Errorf("%s: %w", i.Name, crdt.ErrNotFound)
	}
	c.LearnSpec(ctx, network, spec)
	return owner, c.RequireCurrent(spec)
}

// addFirstRevocationLists signs the lists of the hosts into a grant that has none, before it judges any evidence.
func addFirstRevocationLists(ctx context.Context, c *client.Client, i api.Instance, g *appspec.Grant, reports map[stmt.Key]api.KeyRequests) error {
	if _, isTask := appinfo.TaskOf(i.Spec.Env, i.Spec.Labels); isTask || g.Simulated || len(g.RevocationLists) > 0 {
		return nil
	}
	var offered [][]byte
	for _, r := range reports {
		offered = append(offered, r.RevocationLists...)
	}
	next, _, err := WithRevocationLists(c, g, offered)
	if err != nil || len(next.RevocationLists) == 0 {
		return err
	}
	return edit.Spec(ctx, c, i, func(s *appspec.Spec) {
		s.Grant = new(*s.Grant)
		s.Grant.Time, s.Grant.RevocationLists = next.Time, next.RevocationLists
	})
}

// Serve answers the guests of a confidential instance during a wait, if a replica asks for its key.
func Serve(ctx context.Context, c *client.Client, w *client.Waiting, i api.Instance) error {
	if c.KnownGrant(i.ID) == nil || !i.HasCode(codes.AwaitsKey) || !c.HasKeyAtHand() || !c.IsOwn(i.Owner) {
		return nil
	}
	w.CheckAgainAt(time.Now().Add(RoundPause))
	_, err := Answer(ctx, c, i)
	return err
}

// CheckReplicas fails if a replica cannot start without its owner: its evidence is refused, or it
// refuses its disk.
func CheckReplicas(c *client.Client, i api.Instance) error {
	if c.KnownGrant(i.ID) == nil {
		return nil
	}
	h := holderOf(c, i.ID)
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, r := range h.refusals {
		if r.isReplica && time.Since(r.since) >= refusalPatience && i.HasCode(codes.AwaitsKey) {
			return usererr.Errorf(api.ExitFailed, "%w", codes.AwaitsKey.Wrap(errors.New(r.text))).
				Hint("%s", conditionsHint(i.Name))
		}
	}
	at := slices.IndexFunc(i.Replicas, func(r api.Replica) bool { return refusesDisk(r) && r.Generation >= i.Generation })
	if at < 0 || h.diskAt.IsZero() {
		h.diskAt = (time.Time{})
		if at >= 0 {
			h.diskAt = time.Now()
		}
		return nil
	}
	if time.Since(h.diskAt) < refusalPatience {
		return nil
	}
	r := i.Replicas[at]
	e := usererr.Errorf(api.ExitFailed, "%w",
		codes.OlderDisk.Wrap(fmt.Errorf("%s/%d refuses its disk, which is empty or older than the one that it should have", i.Name, r.Slot)))
	e.Hints = OlderDiskRemedies(i)
	return e
}

func refusesDisk(r api.Replica) bool { return r.Code == codes.OlderDisk && r.Live != "dead" }

// Hints tell the owner what to do about replicas that wait for their key or refuse their disk, and about
// an undone release that visitors cannot verify.
func Hints(ctx context.Context, c *client.Client, i api.Instance) (hints []advice.Text) {
	spec := c.KnownSpec(i.ID)
	if i.HasCode(codes.AwaitsKey) && isReplicaRefused(ctx, c, i) {
		hints = append(hints, conditionsHint(i.Name))
	} else if i.HasCode(codes.AwaitsKey) {
		hints = append(hints, KeyRemedy(i))
	}
	if spec.Grant != nil && spec.PublicChain && appinfo.WhyUndone(i) != "" {
		hints = append(hints, advice.Textf("visitors cannot verify its site while the release is undone; ship again, or run: {form disk rollback %s}", i.Name))
	}
	return append(hints, OlderDiskRemedies(i)...)
}

// OlderDiskRemedies returns what the owner can do if a replica refuses its disk.
func OlderDiskRemedies(i api.Instance) (out []advice.Text) {
	if at := slices.IndexFunc(i.Replicas, refusesDisk); at >= 0 {
		if len(i.Replicas[at].Copies) > 0 {
			out = append(out, advice.Textf("a standby may have the latest data: {form move %s/%d}", i.Name, i.Replicas[at].Slot))
		}
		out = append(out, advice.Textf("start the node that has its latest data, or load a backup with {form restore}"),
			advice.Textf("to give up the later data, and go on with this disk: {form secret sync %s --accept-disk --replica %d}", i.Name, i.Replicas[at].Slot))
	}
	return out
}

// KeyRemedy gives a confidential instance its key.
func KeyRemedy(i api.Instance) advice.Text {
	return advice.Textf("if no other guest has the key: {form secret sync %s}", i.Name)
}
