package proc

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/sim/des"
	"github.com/formthefog/formation/sim/record"
	"github.com/formthefog/formation/sim/scenario"
)

// The names of this package's tiers in scenarios: with fake VMs, and with real ones.
const (
	Tier   = "proc"
	TierVM = "vm"
)

// MaxNodes limits the daemons, which need about 100 MB each. MaxMachines limits the VMs of a plan,
// which need about 400 MB each.
const (
	MaxNodes    = 16
	MaxMachines = 8
)

// Config configures a run. Plan and Formd are required.
type Config struct {
	Plan *scenario.Plan
	// Formd is the daemon's command: a path and any leading arguments. Env is added to its
	// environment.
	Formd []string
	Env   []string
	// Base is a CAR file with the base image for real VMs, or with the pack of a site. If it is empty, the fake driver is used.
	Base string
	// Logs is an existing folder for the daemons' logs. If it is empty, they are discarded.
	Logs string
	// Note, if not nil, receives progress messages.
	Note func(format string, args ...any)
}

// Result is the outcome of a run.
type Result struct {
	Scenario     string        `json:"scenario"`
	Tier         string        `json:"tier"`
	Nodes        int           `json:"nodes"`
	Seed         uint64        `json:"seed"`
	Steps        int           `json:"steps"`        // of the schedule
	Acknowledged int           `json:"acknowledged"` // statements of owners
	Unanswered   int           `json:"unanswered"`   // owners' requests that no node acknowledged
	Real         time.Duration `json:"realNanoseconds"`
	Notes        []string      `json:"notes"`
	Cut          bool          `json:"cut,omitempty"` // stopped early, without the final checks
	Bad          []des.Broken  `json:"bad"`           // invariants that did not hold
	// Metrics summarises the run, except for the aspects in Unknown. Recording lists what happened.
	Metrics   record.Metrics    `json:"metrics"`
	Unknown   []string          `json:"unknown"`
	Recording *record.Recording `json:"-"`
}

// Replay returns the command that carries out the same schedule. Its outcome may differ.
func (r *Result) Replay() string {
	return fmt.Sprintf("form sim run %s --tier %s --nodes %d --seed %d", r.Scenario, r.Tier, r.Nodes, r.Seed)
}

// The invariants of these tiers, in addition to those of package des.
const (
	// Settles and Agrees are as in package sim.
	Settles des.Invariant = "settles"
	Agrees  des.Invariant = "agrees"
	// DaemonsStay requires that a daemon ends only if it is killed or its disk has a fault.
	DaemonsStay des.Invariant = "daemons-stay"
	// LeavesNothing requires that a daemon that shuts down leaves no process, mount or socket, and
	// that the run leaves nothing at all.
	LeavesNothing des.Invariant = "leaves-nothing"
	// MachinesStay requires that a node's VMs survive the kill of its daemon.
	MachinesStay des.Invariant = "machines-stay"
	// ListedAsSigned requires that a node's API lists the instances as their owners signed them.
	ListedAsSigned des.Invariant = "listed-as-signed"
	// RowsKept requires that a site has every row that it has confirmed to its visitor.
	RowsKept des.Invariant = "rows-kept"
	// SiteServes and StatusTrue are expect.served and expect.truthful.
	SiteServes des.Invariant = "site-serves"
	StatusTrue des.Invariant = "status-true"
)

// ClockVariable is the variable that tells a daemon how wrong its clock is, as a duration.
const ClockVariable = "FORMATION_SIM_CLOCK"

// The random streams of these tiers, distinct from those of a plan.
const (
	useVoters = 0x7076 + iota
	useWire
)

// ErrUnable means that this computer or user cannot run the tier.
var ErrUnable = errors.New("real daemons need Linux, root, ip and nft, and real VMs also need QEMU")

func (c *Config) tierName() string {
	if c.Base != "" {
		return TierVM
	}
	return Tier
}

type scheduledAction struct {
	at time.Duration
	do func(context.Context) error
}

// insertByTime adds d to a list that is sorted by time, after the entries with the same time.
func insertByTime(list []scheduledAction, d scheduledAction) []scheduledAction {
	i := slices.IndexFunc(list, func(e scheduledAction) bool { return e.at > d.at })
	if i < 0 {
		i = len(list)
	}
	return slices.Insert(list, i, d)
}
