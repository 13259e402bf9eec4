package crdt

import (
	"cmp"
	"errors"
	"math"
	"time"

	"github.com/formthefog/formation/crdt/internal/noderecord"
	"github.com/formthefog/formation/crdt/stmt"
)

// Two hosts can run with one node's key, for example after a VM image, a backup or a data folder
// was copied. Each is the other's twin, and one of them must give way.
//
// A run is one boot of a host. A host that finds its own key's record from another run cannot know
// whether that run has ended, as it has after a reboot or a disk replacement. So it asks:
//
//  1. It publishes a record that names the other run and the epoch of the replaced record, and
//     makes no decisions for a while.
//  2. If the other run is alive, it finds itself named with an epoch of its current process, and
//     answers in the same way.
//  3. The run that has been deciding for longer continues, and the other gives way permanently. If
//     the run that gives way was asked and its twin does not know of it yet, it answers first.
//
// Simpler signs would mislead. Stopping at any higher epoch would lock out a host that was restored from a backup.
// Wall clocks are unreliable. Two connections with one peer ID also occur after a crash, and a NAT hides their
// origin.

// answerTime is how long a run waits for its twin's answer, from when a peer has the question.
const answerTime = 5 * time.Second

// ErrGaveWay is returned when a node tries to publish after it gave way to a twin.
var ErrGaveWay = errors.New("crdt: another host runs with this node's key, so this host makes no more decisions")

type runInfo noderecord.RunInfo

func runOf(n *Node) runInfo { return runInfo(noderecord.RunOf(n)) }

// isEarlierBoot reports whether a boot epoch belongs to an earlier boot of the node's host. A run
// that met a twin has the twin's epoch in OverE, but began before it.
func (r runInfo) isEarlierBoot(epoch uint64) bool {
	return r.Over != 0 && epoch <= r.OverE && (r.Since == 0 || r.Since > r.OverE)
}

// winsOver reports whether r continues when it meets o, because it has been deciding for longer.
func (r runInfo) winsOver(o runInfo) bool {
	since := func(m runInfo) uint64 {
		if m.Since == 0 {
			return math.MaxUint64
		}
		return m.Since
	}
	return cmp.Or(cmp.Compare(since(r), since(o)), cmp.Compare(r.Run, o.Run)) < 0
}

// twinQuestion names the run, and its epoch, that a record asks to answer if it is alive.
type twinQuestion struct{ over, epoch uint64 }

func (r runInfo) currentQuestion() twinQuestion { return twinQuestion{r.Over, r.OverE} }

// isUrgent reports whether a twin may be waiting for this record, because it asks or answers.
func (r runInfo) isUrgent() bool { return r.Over != 0 && r.Since == 0 || r.Twin != "" }

// RunStatus is a node's knowledge of its own run and of its twins.
type RunStatus struct {
	runInfo
	firstEpoch    uint64       // the first boot epoch of this process
	recalled      bool         // Since comes from an earlier process, and this one has not decided yet
	resumed       bool         // the stored record of an earlier run has been examined
	lastQuestion  twinQuestion // the question that was published last
	unstamped     bool         // the question was published, but askedAt is not set yet
	askedAt       time.Duration
	delivered     bool // a peer has the question
	deliveredAt   time.Duration
	Urgent        bool // the peers must get the record at once
	YieldedToTwin bool
	OwesAnswer    bool   // it gave way to a twin that does not know of it yet
	TwinSigns     uint64 // number of signs that a twin is alive
}

// resumeFrom examines, once, the stored record of an earlier run or an earlier formd process.
func (o *RunStatus) resumeFrom(held *nodeReg) {
	if o.Run == 0 || o.resumed {
		return
	}
	o.resumed = true
	if held != nil {
		o.takeOverFrom(held.node)
	}
}

// takeOverFrom records that this run replaces the record n.
func (o *RunStatus) takeOverFrom(n *Node) {
	if runOf(n).Run == o.Run && o.firstEpoch == 0 {
		o.Twin = runOf(n).Twin // formd restarted, and the twin may still be alive
	}
	switch {
	case runOf(n).Run == o.Run && o.Since == 0:
		o.Over, o.OverE, o.Since, o.recalled = runOf(n).Over, runOf(n).OverE, runOf(n).Since, true
	case runOf(n).Run != o.Run && runOf(n).Run != 0:
		o.Over, o.OverE = runOf(n).Run, n.Epoch
		if o.recalled && runOf(n).Since != 0 {
			o.Since = 0 // another run has decided since then
		}
	}
}

// observeForeign examines a verified record with this node's key that this process did not write.
func (o *RunStatus) observeForeign(n *Node) {
	if o.Run == 0 || o.YieldedToTwin {
		return
	}
	o.resumed = true
	answers := runOf(n).Run != o.Run && runOf(n).Over == o.Run && o.firstEpoch != 0 && runOf(n).OverE >= o.firstEpoch
	o.takeOverFrom(n)
	if answers {
		o.recordTwin(n)
		o.YieldedToTwin = runOf(n).winsOver(o.runInfo)
		o.OwesAnswer = o.YieldedToTwin && runOf(n).Twin == ""
	}
}

func (o *RunStatus) recordTwin(n *Node) {
	o.TwinSigns++
	o.Twin = "?"
	if len(n.Addrs) > 0 && len(n.Addrs[0]) <= maxClaimText {
		o.Twin = n.Addrs[0]
	}
}

// markPublished records that a node record was signed in epoch.
func (o *RunStatus) markPublished(epoch uint64) {
	if o.firstEpoch == 0 {
		o.firstEpoch = epoch
	}
	if q := o.currentQuestion(); q != o.lastQuestion {
		o.lastQuestion, o.unstamped, o.delivered, o.Urgent = q, true, false, o.isUrgent()
	}
}

// stampQuestion sets the time of a new question, at the first call after it was published.
func (o *RunStatus) stampQuestion(now time.Duration) {
	if o.unstamped {
		o.unstamped, o.askedAt = false, now
	}
}

// AwaitsAnswer reports whether a session is useful now, to deliver the question to a peer or to
// find out whether a twin has answered.
func (o *Publisher) AwaitsAnswer(now time.Duration) bool {
	r := &o.Status
	r.stampQuestion(now)
	hasAsked := !r.YieldedToTwin && r.Run != 0 && r.Since == 0 && r.Over != 0 && r.currentQuestion() == r.lastQuestion
	return hasAsked && (!r.delivered || now >= r.deliveredAt+answerTime)
}

// MayDecide reports whether the run may act on the state that peers had at began, because no twin
// has answered. Set alone if there is no peer to ask. news means that the run has just begun to
// decide, so its record must be published again.
func (o *Publisher) MayDecide(began, now time.Duration, alone bool) (ok, news bool) {
	r := &o.Status
	r.stampQuestion(now)
	switch {
	case r.YieldedToTwin:
		return false, false
	case r.Run == 0 || r.Since != 0 || o.epoch == 0:
		r.recalled = false
		return true, false
	case alone || r.Over == 0:
	case r.currentQuestion() != r.lastQuestion || began < r.askedAt:
		return false, false
	case !r.delivered: // until this session, no peer could forward the question
		r.delivered, r.deliveredAt = true, now
		return false, false
	case began < r.deliveredAt+answerTime:
		return false, false
	}
	r.Since = max(o.epoch, o.seen)
	return true, true
}

// sameEpochRecord decodes st if it is a validly signed record of another run that chose this run's
// epoch.
func (o *Publisher) sameEpochRecord(st *stmt.Statement) (*Node, bool) {
	if o.Status.Run == 0 || st.Kind != stmt.KindNode || st.Epoch != o.epoch {
		return nil, false
	}
	n, _, err := decodeNode(st)
	if err != nil || runOf(n).Run == 0 || runOf(n).Run == o.Status.Run {
		return nil, false
	}
	return n, st.CheckSignature() == nil
}

// IsUrgent reports whether st is a node record that a twin may be waiting for. A peer that receives
// one in a session gossips it, because its author may be unable to: pubsub has one stream per key,
// and the twin may own that stream.
func IsUrgent(st *stmt.Statement) bool {
	if st.Kind != stmt.KindNode {
		return false
	}
	n, _, err := decodeNode(st)
	return err == nil && runOf(n).isUrgent()
}

// IsAsking reports whether the run has replaced another run's record and has not begun to decide.
func (o *Publisher) IsAsking() bool {
	return o.Status.Run != 0 && o.Status.Over != 0 && o.Status.Since == 0
}

// ForgetTwin clears the twin's address on the host that continues, and reports whether there was one.
func (o *Publisher) ForgetTwin() bool {
	if o.Status.Twin == "" || o.Status.YieldedToTwin {
		return false
	}
	o.Status.Twin = ""
	return true
}
