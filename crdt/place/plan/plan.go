package plan

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/lease/leasing"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// Input is everything a decision depends on. Plan does not modify it.
type Input struct {
	// Now is the time since boot, including suspension (see package boottime). All times that
	// affect a decision are on this clock.
	Now   time.Duration
	Self  stmt.Key
	World world.World
	// VMs are the VMs of this host, by VM ID.
	VMs map[string]VMStatus
	// Packs are the packs that this node has or is fetching. A missing entry means Absent.
	Packs map[string]PackStatus
	// Secrets explains, by instance, why this node lacks some of the current secrets. An instance
	// without an entry has all its secrets here, or has none.
	Secrets map[string]string
	// Leases are the leases that this node has requested, by instance.
	Leases map[string]leasing.Status
	// Copies are this node's parts in the data of copied slots.
	Copies map[Slot]CopyStatus
	// Accepts reports whether an owner's instances may run here. nil accepts all owners.
	Accepts func(owner stmt.Key) bool
	// Refuses reports whether this node's operator refuses an instance, and why. It may be nil.
	Refuses func(s *appspec.Spec) (reason string, refused bool)
	// TakeoverDelay is how long each rank waits for a dead node. Zero means DefaultTakeoverDelay.
	TakeoverDelay time.Duration
	// Hysteresis is how long the ranking must prefer another node before a running replica moves
	// there. Zero means DefaultHysteresis; a negative value turns moves off.
	Hysteresis time.Duration
	// MayStartBeside is true if this host can run a replica's next VM beside its old one.
	MayStartBeside bool
	// Leaving is true if this node's host is about to shut down; see Leaving.
	Leaving bool
	// Sheds is the ID of a VM with copies that should leave, because this host is short of memory.
	Sheds string
	// KeyKeepers is the number of this node's key keepers, which take memory like replicas.
	KeyKeepers int
	// Timers is the Output.Timers of the previous call; the zero value at first.
	Timers Timers
}

// Output is what the node should do. Lists have a fixed order.
type Output struct {
	Claims []crdt.Claim    // the full set of own claims
	VMs    []VM            // the full set of wanted VMs, by ID
	Fetch  []string        // packs to fetch, most urgent first
	Keep   []string        // packs that must not be collected, sorted
	Leases []leasing.Lease // the full set of leases to ask for and to renew, by instance
	// Parts are the registers to publish beside Claims, for copied slots that this node does not claim.
	Parts []crdt.Claim
	// Copies is the full set of wishes to the node's copying service, by slot.
	Copies []CopyWant
	// Moving counts this node's copied replicas that it is trying to hand over.
	Moving int
	// Standby lists, sorted, the instances whose secrets this node keeps for a later takeover. See
	// World.Standbys.
	Standby []string
	// Spare lists, sorted, the instances for which this node is next in line. It keeps their packs,
	// and gets a replica when a node dies or the owner scales up.
	Spare []string
	// KeyDuties lists, by instance, the keys that this node's key keepers should hold.
	KeyDuties []KeyDuty
	// Decisions are the changes to this node's replicas, sorted by slot. Plan repeats them until
	// the resulting claims are in Input.World.
	Decisions []Decision
	Wake      time.Duration // when to plan again if nothing changes; zero: never
	Timers    Timers
}

// Slot names a replica of an instance.
type Slot struct {
	Instance string
	Slot     int
}

// Timers is the state that a node keeps between two calls of Plan. It consists of the node's own
// observations, so losing it only delays a claim or the removal of a VM (see Remember).
type Timers struct {
	Empty     map[Slot]time.Duration      // since when the slot is vacant
	Failed    map[Slot]time.Duration      // since when the slot has only failed claims
	Boots     map[Boot]time.Duration      // since when a guest has not answered
	Stray     map[string]time.Duration    // since when a VM, by ID, belongs to no known instance
	Known     map[string]bool             // VMs, by ID, whose instance was known once
	Repairs   []Repair                    // of the last minute, oldest first
	Preferred map[Slot]time.Duration      // since when this node outranks the slot's holder
	Moves     []time.Duration             // times of the moves within the last Hysteresis
	Tries     map[string]int              // moves to this node that did not become ready, by instance
	Trials    map[Slot]time.Duration      // since when a replica that another node serves is not ready here
	Settling  map[Slot]time.Duration      // since when this node serves a slot that it took over
	Attempts  map[Attempt]time.Duration   // since when a VM tries to become ready with a new release
	Copies    map[CopyTimer]time.Duration // nil if there are none
}

// Boot is one launch of a VM.
type Boot struct {
	VM        string // its ID
	StartedAt int64  // as in VMStatus; only tells launches apart
}

// VMPhase mirrors vmhost.Phase; the reconciler translates.
type VMPhase string

// The phases of a VM.
const (
	VMLaunching VMPhase = "launching"
	VMRunning   VMPhase = "running"
	VMUnhealthy VMPhase = "unhealthy"
	VMStopping  VMPhase = "stopping"
	VMStopped   VMPhase = "stopped"
	VMFailed    VMPhase = "failed"
)

// VMStatus is the observed state of a VM on this host.
type VMStatus struct {
	Incarnation string
	Restart     uint64
	Settings    uint64 // its SettingsToken; 0: not known
	Phase       VMPhase
	Booted      bool // its agent has answered since StartedAt
	Ready       bool
	Reason      string
	Why         codes.Why // of Reason; zero: the one that its text implies
	Accel       string
	Kernel      string
	StartedAt   int64 // Unix seconds, 0 = not yet
	ReadyAt     int64
	SSHHostKey  string
	MeshKey     string
	Restored    string // the ID of the last restore whose data it got
	// MeshKeyProof is crdt.Claim.MeshKeyProof.
	MeshKeyProof string
	Leased       bool // it runs only while a lease lasts
	// Owner is the owner of the instance that the VM was defined for. Zero means unknown.
	Owner stmt.Key
	// Size is the largest size that the VM was defined with and may still have. Zero means unknown;
	// the size in the spec is then assumed.
	Size crdt.Resources
	// Borrowed is the memory that it may use beyond Size.
	Borrowed uint64
	// DiskBytes and VolumeBytes are the sizes of its two disks on this host. Volumes that its pack does not use
	// count here, but not in Size.
	DiskBytes, VolumeBytes uint64
	// HasData is true if a guest has written to the VM's disk. No other node has that data.
	HasData bool
	// Written tells what of that is worth keeping. IsWrittenAssumed is true if no guest has said so.
	Written          codes.Written
	IsWrittenAssumed bool
	// HasVolumes is true if a guest has written to the VM's volumes, which fit any incarnation.
	HasVolumes bool
	// DiskUsed is the number of bytes in use on the disk, as the guest reports it. Zero means
	// unknown.
	DiskUsed uint64
	// Restarts counts the restarts of the app since the boot.
	Restarts int
	// Next is the VM that runs beside this one, or nil; see VM.Next. Serves is true for that VM
	// once it gets the replica's connections.
	Next   *VMStatus
	Serves bool
	// StartedBeside is true if this run began as a Next.
	StartedBeside bool
	// Asleep and WokenBy are as in crdt.Claim.
	Asleep  bool
	WokenBy string
}

// VM is one wanted VM.
type VM struct {
	ID string // VMID of Slot
	Slot
	Pack string
	Run  bool
	// Leased is true if the VM may run only while a lease lasts.
	Leased bool
	// Copied is true if the VM may run only with a log of its writes. It is false with Keep.
	Copied bool
	// Incarnation and Restart are as in vmhost.VM.
	Incarnation string
	Restart     uint64
	// Keep leaves the VM exactly as it was last defined, for example until its turn in a rollout.
	Keep bool
	// NeedsRestore is as in vmhost.VM.
	NeedsRestore bool
	// Previous defines the VM by the spec's fallback.
	Previous bool
	// Next, if not nil, is a second VM of the replica, which runs beside this one. It takes this
	// one's place when a later plan names it instead.
	Next *VM
}

// PackState is how much of a pack is here.
type PackState int

// The states of a pack.
const (
	Absent PackState = iota
	Fetching
	Complete
	Failed // the last attempt failed; the reconciler tries again
)

// PackStatus is the state of a pack on this host.
type PackStatus struct {
	State    PackState
	Reason   string     // why the last attempt failed
	Code     codes.Code // of Reason
	Attempts int        // consecutive failed attempts
	Bytes    int64      // total size to fetch; 0: not known yet
	// VolumeBytes is the size of the volumes of a complete pack.
	VolumeBytes uint64
}

// fetchAttempts is the number of failed fetches after which a claim changes from "fetching" to
// "failed", so that another node may take the slot.
const fetchAttempts = 3

// Plan decides what the node should do. It takes O(instances × nodes) at worst, and ranks only
// vacant slots. With an Index it examines only the instances that concern this node.
func Plan(in Input) Output {
	p := newPlanner(in)
	for i := range p.ownInstances() {
		p.planInstance(&p.World.Instances[i])
	}
	p.planOrphans()
	p.planKeyDuties()
	p.finishOutput()
	return p.out
}

func newPlanner(in Input) *planner {
	in.TakeoverDelay = cmp.Or(in.TakeoverDelay, DefaultTakeoverDelay)
	in.Hysteresis = cmp.Or(in.Hysteresis, DefaultHysteresis)
	in.World = in.World.WithCaches()
	p := &planner{
		Input:  in,
		survey: world.Survey{World: in.World, Usage: in.World.UsageByNode()},
		out: Output{Timers: Timers{
			Empty: map[Slot]time.Duration{}, Failed: map[Slot]time.Duration{},
			Boots: map[Boot]time.Duration{}, Stray: map[string]time.Duration{},
			Known:     in.Timers.knownVMs(in.World, in.Self, in.VMs),
			Repairs:   lists.Filter(in.Timers.Repairs, func(r Repair) bool { return in.Now-r.At < time.Minute }),
			Preferred: map[Slot]time.Duration{}, Trials: map[Slot]time.Duration{}, Settling: map[Slot]time.Duration{},
			Attempts: map[Attempt]time.Duration{},
			Tries:    in.Timers.liveTries(in.World),
			Moves:    lists.Filter(in.Timers.Moves, func(at time.Duration) bool { return in.Now-at < in.Hysteresis }),
		}},
		wanted: map[string]bool{}, keep: map[string]bool{}, memberOf: slotsByInstance(in.Copies),
	}
	p.survey.Own = p
	p.replaceGuesses()
	p.countReservations()
	p.handovers = p.nextHandovers()
	p.isHandingOver = len(in.Copies) > 0 && slices.ContainsFunc(in.World.Own(in.Self), func(c crdt.Claim) bool { return c.Copy != nil && c.Copy.Handover != 0 })
	p.self = in.World.NodeRecord(in.Self)
	return p
}

type planner struct {
	Input
	self          *crdt.Node                // nil until this node has published its node record
	survey        world.Survey              // with this planner as its Own
	ownUsage      crdt.Resources            // this node's reservations, plus growth that is still to be granted
	reserved      map[string]crdt.Resources // by VM ID; see countReservations
	reservedTotal crdt.Resources            // sum of reserved
	out           Output
	wanted        map[string]bool // packs to fetch, in p.out.Fetch
	keep          map[string]bool
	laterFetches  []string          // packs to fetch after those of claims
	handovers     map[stmt.Key]Slot // see nextHandovers
	oldClaims     []crdt.Claim      // this node's claims before this plan
	reasons       map[Slot]Decision // see recordReason
	memberOf      map[string][]int  // the slots of Copies, by instance
	isHandingOver bool              // this node has stopped a copied replica for another node
}

func (p *planner) wakeAt(t time.Duration) {
	if p.out.Wake == 0 || t < p.out.Wake {
		p.out.Wake = t
	}
}

// isDue reports whether a time has come, and otherwise plans again then.
func (p *planner) isDue(at time.Duration) bool {
	if p.Now < at {
		p.wakeAt(at)
	}
	return p.Now >= at
}

// firstSeen returns the time at which key was first seen: its entry in before, or else now. It
// stores that time in after.
func firstSeen[K comparable](before, after map[K]time.Duration, key K, now time.Duration) time.Duration {
	at, seen := before[key]
	if !seen {
		at = now
	}
	after[key] = at
	return at
}

// fetchPack asks for a pack unless it is complete. Urgent packs are fetched first.
func (p *planner) fetchPack(pack string, urgent bool) {
	p.keep[pack] = true
	if p.Packs[pack].State == Complete || p.wanted[pack] {
		return
	}
	if !urgent {
		p.laterFetches = append(p.laterFetches, pack)
		return
	}
	p.wanted[pack] = true
	p.out.Fetch = append(p.out.Fetch, pack)
}

func (p *planner) planInstance(s *appspec.Spec) {
	all := s
	s = world.ActiveSpec(s)
	claims := p.World.Claims[s.ID]
	own := lists.Filter(claims, func(c crdt.Claim) bool { return c.Node == p.Self })
	busy, firstClaim, copied := len(own) > 0, len(p.out.Claims), p.copyPlannersFor(s, own)
	own, kept := p.planCopiedSlots(copied, own)
	runs := kept && len(p.out.Claims) > firstClaim
	for _, c := range own {
		if p.planOwnClaim(s, claims, c, kept) {
			kept, runs = true, true
		}
	}
	switch {
	case p.World.MinorityReason(s) != "":
		// The vacancy timers start only when a majority of voters is visible again. The slot's own
		// node sees them then too, and resumes with the disk that it has.
	case !kept && p.self != nil && world.IsRunnable(s):
		runs = p.claimVacancy(s, claims, busy) || p.claimOrderedMove(s, claims, busy) || p.tryMove(s, claims, busy)
	case !kept && p.self != nil && hasClaimableSlot(s):
		runs = p.claimVacancy(s, claims, busy)
	default:
		p.trackVacancies(s, claims)
	}
	p.finishCopies(s, copied, firstClaim)
	p.reportRestores(s, p.out.Claims[firstClaim:])
	p.reportHandedOver(s, p.out.Claims[firstClaim:])
	p.reportDisks(s, p.out.Claims[firstClaim:])
	p.planSpare(all, claims, runs)
}

// Remember returns the first Timers of a node that starts with the state and VMs of an earlier run.
func Remember(w world.World, self stmt.Key, vms map[string]VMStatus) Timers {
	return Timers{Known: Timers{}.knownVMs(w, self, vms)}
}

// Awake returns the timers to use after the host has slept. The slot timers start again.
func (t Timers) Awake() Timers {
	t.Empty, t.Failed, t.Preferred, t.Trials, t.Attempts, t.Copies = nil, nil, nil, nil, nil, nil
	return t
}

// finishOutput adds the fetches that are not urgent, and sorts the output.
func (p *planner) finishOutput() {
	o := &p.out
	for _, pack := range p.laterFetches {
		p.fetchPack(pack, true)
	}
	o.Keep = slices.Sorted(maps.Keys(p.keep))
	slices.Sort(o.Standby)
	slices.Sort(o.Spare)
	slices.SortFunc(o.Claims, compareSlots)
	slices.SortFunc(o.Parts, compareSlots)
	slices.SortFunc(o.Copies, func(a, b CopyWant) int { return a.Compare(b.Slot) })
	p.collectDecisions()
	slices.SortFunc(o.Leases, func(a, b leasing.Lease) int { return cmp.Compare(a.Instance, b.Instance) })
	slices.SortFunc(o.VMs, func(a, b VM) int { return cmp.Compare(a.ID, b.ID) })
	for _, vm := range o.VMs {
		if _, stray := o.Timers.Stray[vm.ID]; !stray {
			o.Timers.Known[vm.ID] = true
		}
	}
}

func sortedKeys[V any](m map[string]V) []string {
	if len(m) == 0 {
		return nil
	}
	return slices.Sorted(maps.Keys(m))
}

// Digest returns the digest of in.World for this node; see World.DigestFor. known is also false if the node has copies.
func (in *Input) Digest() (digest world.Digest, known bool) {
	if len(in.Copies) > 0 {
		return digest, false
	}
	return in.World.DigestFor(in.Self, sortedKeys(in.VMs), func(vm string) stmt.Key { return in.VMs[vm].Owner }, sortedKeys(in.Timers.Tries))
}
