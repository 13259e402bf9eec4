package record

import (
	"strings"
	"unicode/utf8"

	"github.com/formthefog/formation/sim/regions"
)

// Version is the version of the format.
const Version = 1

// Micros is a virtual time or a duration, in microseconds.
type Micros int64

// Header is the first line of a recording.
type Header struct {
	Version  int    `json:"formationRun"`
	Scenario string `json:"scenario"`
	About    string `json:"about,omitempty"`
	Tier     string `json:"tier"`
	Seed     string `json:"seed"` // in decimal, because some JSON readers would round it
	Nodes    int    `json:"nodes"`
	Steps    int    `json:"steps"` // of the schedule
	Only     []int  `json:"only,omitempty"`
	Replay   string `json:"replay"` // the command that repeats the run
	// Regions lists the regions, and At gives each node's index in it. Both are empty if the run
	// has no regions.
	Regions []Region `json:"regions,omitempty"`
	At      []int    `json:"at,omitempty"`
	// Classes names the classes of traffic, in the order of Traffic.
	Classes []string `json:"classes"`
	// Unknown lists the Unknowns that the tier does not observe. They have no lines, and their
	// metrics are 0.
	Unknown []string `json:"unknown,omitempty"`
}

// The aspects of a run that a tier may not observe.
const (
	OfEvents     = "events"     // the number of events, and their hash
	OfStatements = "statements" // how statements spread
	OfSends      = "sends"      // messages and duplicates per statement
	OfReplicas   = "replicas"   // which replica runs where: moves and repairs
	OfFetches    = "fetches"    // bytes fetched for replicas that move
	OfDeaths     = "deaths"     // confirmed deaths and takeovers
)

// Unknowns lists all those aspects.
var Unknowns = []string{OfEvents, OfStatements, OfSends, OfReplicas, OfFetches, OfDeaths}

// Region is a named place on Earth.
type Region struct {
	Name string  `json:"name"`
	Lat  float64 `json:"lat"` // degrees
	Lon  float64 `json:"lon"`
}

// World returns all of [regions], by number.
func World() []Region {
	out := make([]Region, regions.Count)
	for i := range out {
		g := regions.Of(i)
		out[i] = Region{Name: g.Name, Lat: g.Lat, Lon: g.Lon}
	}
	return out
}

// Line is one thing that happened. Exactly one of its pointers is set.
type Line struct {
	At        Micros     `json:"us"`
	Node      *Node      `json:"node,omitempty"`
	Net       *Net       `json:"net,omitempty"`
	Step      *Step      `json:"step,omitempty"`
	Replica   *Replica   `json:"replica,omitempty"`
	Statement *Statement `json:"statement,omitempty"`
	Broken    *Broken    `json:"broken,omitempty"`
	Traffic   *Traffic   `json:"traffic,omitempty"`
	End       *End       `json:"end,omitempty"`
}

// The states of a node. Several may apply at once.
const (
	Up       = "up"
	Down     = "down" // temporarily
	Asleep   = "asleep"
	Stalled  = "stalled"
	Absent   = "absent" // it has not joined yet
	Gone     = "gone"   // for good
	Draining = "draining"
	Lying    = "lying"
	Clogged  = "clogged"
)

// States lists all states, in the order in which a Node has them.
var States = []string{Up, Down, Asleep, Stalled, Absent, Gone, Draining, Lying, Clogged}

// Node records that the states of a node changed.
type Node struct {
	N  int      `json:"n"`
	Is []string `json:"is"`
}

// Net records which nodes reach each other from now on.
type Net struct {
	// Sides lists the nodes on each side of a partition except the first, which has the rest.
	Sides [][]int `json:"sides,omitempty"`
	// Cuts lists pairs (from, to) between which nothing gets through. CutsMore counts further pairs
	// that were left out.
	Cuts     [][2]int `json:"cuts,omitempty"`
	CutsMore int      `json:"cutsMore,omitempty"`
	Loss     float64  `json:"loss"`
}

// Step records a step of the schedule.
type Step struct {
	N    int    `json:"n"`
	Text string `json:"text"`
	// Node is the step's node, or -1.
	Node int `json:"node"`
}

// Replica records that a replica starts or stops running on a node.
type Replica struct {
	Instance string `json:"instance"` // by ID
	Name     string `json:"name,omitempty"`
	Slot     int    `json:"slot"`
	Node     int    `json:"node"`
	Runs     bool   `json:"runs"`
}

// Statement records that a statement has reached all nodes, or never will.
type Statement struct {
	Kind string `json:"kind"`
	By   int    `json:"by"` // the node that published it
	Made Micros `json:"made"`
	// Half, Most and All are the times until 50 %, 99 % and all of the nodes had it, or 0 if they
	// never did.
	Half Micros `json:"half,omitempty"`
	Most Micros `json:"most,omitempty"`
	All  Micros `json:"all,omitempty"`
}

// Broken is a violation of an invariant.
type Broken struct {
	Of   string `json:"invariant"`
	What string `json:"what"`
}

// Traffic covers the time since the previous traffic line.
type Traffic struct {
	Messages []uint64 `json:"messages"` // of each class
	Bytes    []uint64 `json:"bytes"`
	Done     int      `json:"done"`    // statements that finished spreading
	Slowest  Micros   `json:"slowest"` // the longest time of those to reach all nodes
	Open     int      `json:"open"`    // statements that are still spreading
}

// End is the last line.
type End struct {
	// Hash is the hash of all events, or "" if the tier has none.
	Hash   string `json:"hash"`
	Events uint64 `json:"events"`
	// Cut is true if the run was stopped before its end.
	Cut bool `json:"cut,omitempty"`
	// Left counts, by kind, the lines that were left out.
	Left    map[string]Left `json:"left,omitempty"`
	Metrics Metrics         `json:"metrics"`
}

// Left is how many lines were left out, and from when.
type Left struct {
	Lines int    `json:"lines"`
	Since Micros `json:"since"`
}

// Quantiles summarises durations.
type Quantiles struct {
	Count int    `json:"count"`
	P50   Micros `json:"p50"`
	P99   Micros `json:"p99"`
	Most  Micros `json:"most"`
}

// Metrics summarises a run.
type Metrics struct {
	// Convergence is the time from a statement's publication until it has reached all nodes that
	// were up then and still are. It excludes the statements that a later one replaced first
	// (Overtaken), and those still spreading at the end (Open).
	Convergence Quantiles `json:"convergence"`
	Overtaken   int       `json:"overtaken"`
	Open        int       `json:"open"`
	// Traffic is what a node sends per second, by class.
	Traffic []Rate `json:"traffic"`
	// Sends is the number of gossip messages per node and statement. Duplicates is the number of
	// redundant messages per useful one.
	Sends      float64 `json:"sends"`
	Duplicates float64 `json:"duplicates"`
	// Repair is the time from a host's failure until all its replicas run again. Unrepaired counts
	// the failures that were not repaired by the end.
	Repair     Quantiles `json:"repair"`
	Unrepaired int       `json:"unrepaired"`
	// Moves counts the replicas that started on another node than before, and MovedBytes what was
	// fetched for them.
	Moves      int    `json:"moves"`
	MovedBytes uint64 `json:"movedBytes"`
	// WrongTakeovers are the takeovers from nodes that were up. FalseDeaths counts confirmed deaths
	// of nodes that were up and reachable.
	Takeovers      int `json:"takeovers"`
	WrongTakeovers int `json:"wrongTakeovers"`
	FalseDeaths    int `json:"falseDeaths"`
}

// Rate is what a node sends per second in one class.
type Rate struct {
	Class    string  `json:"class"`
	Messages float64 `json:"messages"`
	Bytes    float64 `json:"bytes"`
}

// Recording is the complete record of a run.
type Recording struct {
	Header
	Lines []Line
}

// clipText makes s valid UTF-8, and shortens it to at most n bytes.
func clipText(s string, n int) string {
	s = strings.ToValidUTF8(s, "\uFFFD")
	if len(s) <= n {
		return s
	}
	for n -= len("…"); !utf8.RuneStart(s[n]); n-- {
	}
	return s[:n] + "…"
}
