package client

import (
	"slices"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// RecordPackSent tells later waits that a node has just received a pack, so that they excuse an earlier failed fetch.
func (c *Client) RecordPackSent(id cid.Cid, node stmt.Key) {
	c.packSentAt.Store(id.String(), sentPack{node, time.Now()})
}

type sentPack struct {
	node stmt.Key
	at   time.Time
}

// SentTo returns the last node to which this client has sent a pack, or the zero key.
func (c *Client) SentTo(pack string) stmt.Key {
	stored, _ := c.packSentAt.Load(pack)
	sent, _ := stored.(sentPack)
	return sent.node
}

// fetchGrace is how long a node may take to notice that its pack has become available.
const fetchGrace = 20 * time.Second

// mayBeOldFetchFailure reports whether an instance has failed because of a fetch that may have ended
// before this client sent the pack.
func (w *Waiting) mayBeOldFetchFailure(i api.Instance) bool {
	if i.Status != api.StatusFailure || !i.HasCode(codes.FetchFailed) {
		return false
	}
	at, sent := w.c.packSentAt.Load(i.Pack)
	return sent && !w.Passed(at.(sentPack).at, fetchGrace)
}

// refusalGrace is how long a node may take to judge a change that follows one which it has refused.
const refusalGrace = 5 * time.Second

// seenRefusal is when a client first saw a change refused at one generation of an instance. The waits of
// a command share it, so that they do not each wait for refusalGrace.
type seenRefusal struct {
	generation uint64
	at         time.Time
}

// mayBeOldRefusal reports whether an instance has failed because of a refusal that may concern an earlier
// change. A replica names the generation that it runs, but not the one that its node has refused.
func (w *Waiting) mayBeOldRefusal(i api.Instance) bool {
	isAmbiguous := func(r api.Replica) bool { return r.Code == codes.ChangeRefused && r.Generation+1 < i.Generation }
	if i.Status != api.StatusFailure || i.Code != codes.ChangeRefused || !slices.ContainsFunc(i.Replicas, isAmbiguous) {
		return false
	}
	stored, _ := w.c.refusedAt.Load(i.ID)
	seen, known := stored.(seenRefusal)
	if !known || seen.generation != i.Generation {
		seen = seenRefusal{i.Generation, time.Now()}
		w.c.refusedAt.Store(i.ID, seen)
	}
	return !w.Passed(seen.at, refusalGrace)
}

// MayBeMended reports whether an instance's failure may have a cause that this client has just removed.
func (w *Waiting) MayBeMended(i api.Instance) bool {
	return w.mayBeOldRefusal(i) || w.mayBeOldFetchFailure(i)
}

// PropagationGrace is how long a peer may still report the previous release after a new one is
// signed.
const PropagationGrace = 15 * time.Second

// RestartGrace is how long an app may keep failing and restarting before form stops waiting: many
// apps exit until their database answers. A guest is not ready for a minute after a failed start,
// and the rest is time for its report to arrive.
const RestartGrace = 80 * time.Second

// failureJudge distinguishes a lasting failure from one that may be temporary.
type failureJudge struct {
	failing time.Time // start of the current failure; zero if the instance is not failing
}

// hasFailed reports whether the release has failed permanently.
func (j *failureJudge) hasFailed(i api.Instance, now time.Time) bool {
	if i.Status != api.StatusFailure || i.Code != codes.Undone && appinfo.IsOnTrial(i) {
		j.failing = time.Time{}
		return false
	}
	if i.Code == codes.Undone {
		return true
	}
	if j.failing.IsZero() {
		j.failing = now
	}
	restarts := slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return r.Phase == string(crdt.ClaimUnhealthy) && r.Live != "dead"
	})
	mayPass := restarts && now.Sub(j.failing) < RestartGrace ||
		mayLackClaim(i) && now.Sub(j.failing) < claimGrace
	return !mayPass
}

// claimGrace is how long after a standby's claim that of its holder may arrive.
const claimGrace = 5 * time.Second

// mayLackClaim reports whether a holder counts as silent although no replica's node is dead.
func mayLackClaim(i api.Instance) bool {
	return i.Code == codes.NodeSilent && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Live == "dead" })
}
