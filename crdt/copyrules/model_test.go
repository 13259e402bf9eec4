package copyrules_test

import (
	"fmt"
	"math/bits"

	rules "github.com/formthefog/formation/crdt/copyrules"
)

// The model is a swarm of up to four nodes without clocks. Each step is one request with its answer,
// so a partition is a node that is not asked, and a lost answer is a node that goes no further.
// All decisions are made by the package's own code, through an engine.

const maxNodes = 4

// set is a set of nodes, of members, or of writes.
type set uint8

func (s set) has(i uint8) bool { return s&(1<<i) != 0 }
func (s set) size() int        { return bits.OnesCount8(uint8(s)) }

// Sets of nodes.
const (
	a set = 1 << iota
	b
	c
	d
)

// member returns member i: node i under its first ID, or node i-maxNodes after it has lost its disk.
// The IDs agree in the part that goes into an epoch, which is the harder case.
func member(i uint8) rules.Member {
	m := rules.Member{ID: uint64(i+1) << 16}
	m.Node[0] = 'A' + i%maxNodes
	return m
}

func indexOf(m rules.Member) uint8 { return uint8(m.ID>>16) - 1 }

func members(s set) (list []rules.Member) {
	for i := range uint8(2 * maxNodes) {
		if s.has(i) {
			list = append(list, member(i))
		}
	}
	return list
}

func setOf(list []rules.Member) (s set) {
	for _, m := range list {
		s |= 1 << indexOf(m)
	}
	return s
}

// bounds say where a search begins, and how often each thing may happen.
type bounds struct {
	nodes            uint8
	standbys, voters set // of the first record; node A is its holder
	mode             rules.Mode

	takeovers, writes, changes uint8

	wantedVoters  []set        // a change may ask for these voters
	wantedModes   []rules.Mode // a change may ask for these modes
	fixedStandbys bool         // a proposal lists the first record's other copies
	neverStandby  set          // these nodes only vote, or take over

	mayBeStuck bool // progress is not checked
	inPlace    bool // a running holder may take over without stopping
	sameEpoch  bool // a taker may know only its own epochs, so two can ask for the same one
	floors     bool // a holder reports floors
	crash      bool // holders have unsynced writes, and one loses its power
	wipe       bool // one node loses its disk, and gets a new ID
	damage     bool // one node loses its copy, but keeps its ID, its votes and its seal
	restore    bool // node A returns to an earlier state; only writes below a floor must survive, unless askAll
	askAll     bool // a takeover waits for every node
	order      set  // the node that has the owner's override
	loss       bool // the override accepts loss
}

// disk is a node's copy.
type disk struct {
	whole         bool
	writes        set
	epoch, sealed epochID
	seq, upper    uint8 // as in rules.Sealed
}

// stored is what a node keeps across a restart.
type stored struct {
	voter   voterID
	disk    disk
	wiped   bool
	Padding uint8 // explicit, so that the value is hashed as one block
}

// holder is a node's log. The zero value does not run.
type holder struct {
	rule     ruleID
	acks     acks
	hasSent  bool  // the newest proposal
	accepted set   // members that have accepted the newest proposal
	mustHave uint8 // the last write that was confirmed when the newest proposal was made
	synced   set   // writes that survive a power cut
	noted    uint8 // the position that the copy shows after a power cut

	confirmed, overdue             uint8
	confirmedWrites, overdueWrites set
	Padding                        [3]uint8 // explicit, so that the value is hashed as one block
}

// acks has, for each member, 1 + the last write that it has acknowledged in the holder's epoch.
type acks [2 * maxNodes]uint8

// state is the whole swarm, and what the checks remember about its past.
type state struct {
	stored   [maxNodes]stored
	holders  [maxNodes]holder
	attempts [maxNodes]takeoverID
	sent     [6]recordID // proposals that may still arrive, sorted, with zeros first
	backup   stored

	chosen, overridden recordID // the newest chosen record; the record that the override found

	promised set     // writes that no later holder may lack
	started  epochID // the last epoch that has started
	began    set     // the writes with which it started
	excused  bool    // the override may lose the writes of earlier eras

	takeovers, writes, changes uint8
	faulted                    bool
}

// memberOf returns the index of the member that node x is now.
func (s *state) memberOf(x uint8) uint8 {
	if s.stored[x].wiped {
		return x + maxNodes
	}
	return x
}

func (s *state) membersOf(nodes set) (out set) {
	for x := range uint8(maxNodes) {
		if nodes.has(x) {
			out |= 1 << s.memberOf(x)
		}
	}
	return out
}

// stop ends the log on node x, and a takeover in place with it.
func (s *state) stop(x uint8) {
	if s.holders[x].rule != 0 {
		s.holders[x], s.attempts[x] = holder{}, 0
	}
}

func (s set) String() (text string) {
	for i := range uint8(2 * maxNodes) {
		if s.has(i) {
			text += string(rune('A'+i%maxNodes)) + "'"[:i/maxNodes]
		}
	}
	return text
}

func describe(r rules.Record) string {
	text := fmt.Sprintf("[%d.%d.%d %s, holder %v, standbys %v, voters %v", r.Epoch.Era(), r.Epoch.Number(), r.Revision,
		r.Mode, setOf([]rules.Member{r.Holder}), setOf(r.Standbys), setOf(r.Voters))
	if len(r.Former) > 0 {
		text += fmt.Sprintf(" after %v", setOf(r.Former))
	}
	return text + "]"
}

func (m *model) firstState() state {
	first := rules.FirstRecord(1, member(0), m.mode)
	first.Standbys, first.Voters = members(m.standbys), members(m.voters)
	epoch := m.epochID(first.Epoch)
	s := state{started: epoch, chosen: m.recordID(first)}
	for x := range m.nodes {
		if (a | m.standbys | m.voters).has(x) {
			s.stored[x].voter = m.voterID(rules.Voter{Promised: first.Epoch, Accepted: first})
		}
		if (a | m.standbys).has(x) {
			s.stored[x].disk = disk{whole: true, epoch: epoch, sealed: epoch}
		}
		if m.standbys.has(x) {
			s.holders[0].acks[x] = 1
		}
	}
	s.holders[0].rule = m.ruleID(rules.Rule{Epoch: first.Epoch, Chosen: first})
	return s
}
