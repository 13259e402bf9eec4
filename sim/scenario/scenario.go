package scenario

import (
	"fmt"
	"strings"
	"time"
)

// MinNodes and MaxNodes limit the size of a simulated swarm.
const (
	MinNodes = 6
	MaxNodes = 10_000
)

// Scenario describes what happens to a swarm. It must not change after Parse.
type Scenario struct {
	Name  string   `yaml:"-"`
	About string   `yaml:"about"` // one line: what it shows
	Nodes int      `yaml:"nodes"` // the default number of nodes
	Tiers []string `yaml:"tiers"` // that can run it; empty: des only
	// Network is the behaviour of the network until a step changes it.
	Network Network `yaml:"network"`
	// Drift is the largest rate error of a clock, in millionths.
	Drift int64 `yaml:"drift"`
	// Domains is the number of failure domains. With 0, each node is its own.
	Domains int `yaml:"domains"`
	// Liars is the share of nodes that lie after a "corrupt" step.
	Liars float64 `yaml:"liars"`
	// Newcomers is the share of nodes that are absent until a "join" step.
	Newcomers float64  `yaml:"newcomers"`
	Workload  Workload `yaml:"workload"`
	Schedule  []Entry  `yaml:"schedule"`
	// Until is how long the schedule lasts. Zero means until its last step.
	Until Span `yaml:"until"`
	// Calm ends all faults, and starts the nodes that are down, after the schedule.
	Calm   bool   `yaml:"calm"`
	Expect Expect `yaml:"expect"`
	// Sometimes lists rare events that must happen in every run.
	Sometimes []string `yaml:"sometimes"`
}

// Network describes the network. Probabilities are per message.
type Network struct {
	Regions   bool    `yaml:"regions"` // 19 regions of the world; otherwise 5 to 60 ms one way
	Loss      float64 `yaml:"loss"`
	Duplicate float64 `yaml:"duplicate"`
	Damage    float64 `yaml:"damage"`
}

// Workload is what runs from the start, and what owners keep doing.
type Workload struct {
	Instances Count  `yaml:"instances"`
	Replicas  int    `yaml:"replicas"`
	Partition string `yaml:"partition"` // the contract of all instances
	Voters    int    `yaml:"voters"`    // per instance
	Replicate string `yaml:"replicate"` // sync or strict: all instances have standbys
	VCPU      int    `yaml:"vcpu"`
	MemoryMiB uint64 `yaml:"memory-mib"`
	// Confidential is the number of replicas of one further instance, which is confidential. Only
	// the tier live runs it.
	Confidential int `yaml:"confidential"`
	// Site asks for one app with a volume and a standby, behind two ingresses, and for a visitor who adds rows
	// to it. Only the tiers proc and vm run it.
	Site bool `yaml:"site"`
	// Changes is the mean interval between changes by owners. Zero means no changes.
	Changes Span `yaml:"changes"`
	// After is when the changes begin. A swarm that has just started has no gossip meshes yet.
	After time.Duration `yaml:"changes-after"`
}

// Expect lists what a run must achieve. Zero fields are not checked.
type Expect struct {
	// Settle limits the time from the last step until all nodes agree and every replica runs once.
	Settle time.Duration `yaml:"settle"`
	// Agree limits the time from the last step until all nodes agree.
	Agree time.Duration `yaml:"agree"`
	// Deaths limits the time until the nodes that may take over confirm a death.
	Deaths time.Duration `yaml:"deaths"`
	// Moves is "lost" if only the replicas of failed nodes may move, or "none".
	Moves string `yaml:"moves"`
	// Takeovers is "none" or "some".
	Takeovers string `yaml:"takeovers"`
	// Budget requires that no node exceeds its takeover budget.
	Budget bool `yaml:"takeover-budget"`
	// Alive requires that no node that is up and reachable is confirmed dead.
	Alive bool `yaml:"no-false-deaths"`
	// Sides limits the time from a partition until each side that may serve does so. Stops limits
	// the time until the other side stops.
	Sides time.Duration `yaml:"side-serves"`
	Stops time.Duration `yaml:"side-stops"`
	// Always requires that each replica that ran at the first fault runs somewhere throughout.
	Always bool `yaml:"served-always"`
	// Slept requires that a node that has just slept takes no slot that another node served.
	Slept bool `yaml:"sleepers-take-nothing"`
	// Delivery limits the 99th percentile of the time until all nodes have a statement. Sends
	// limits the messages per node and statement.
	Delivery time.Duration `yaml:"delivery-p99"`
	Sends    float64       `yaml:"sends"`
	// Keys limits the time from the last step until each confidential guest on an honest host has
	// its key.
	Keys time.Duration `yaml:"keys"`
	// Served limits how long the visitor of a site waits, besides one start of its VM. Truthful limits how long
	// the status may be wrong.
	Served   time.Duration `yaml:"served"`
	Truthful time.Duration `yaml:"truthful"`
}

// Entry is one item of a schedule: one or more actions, done once or repeatedly.
type Entry struct {
	Action `yaml:",inline"`
	// At is the time from the start. Zero means the time of the previous entry.
	At Span `yaml:"at"`
	// Then is the delay after the previous entry's last step.
	Then Span `yaml:"then"`
	// Repeat is the number of times, and Every the interval.
	Repeat Count `yaml:"repeat"`
	Every  Span  `yaml:"every"`
	// Lifetimes applies the action to each node repeatedly, until the scenario's Until. The node's
	// uptime in between is drawn from that of a real fleet's hosts, with a week scaled to this
	// duration (see churn.go).
	Lifetimes Span `yaml:"lifetimes"`
	// Choose lists actions of which one is drawn each time.
	Choose []Choice `yaml:"choose"`
	// Each lists actions that are all done each time, in order and at the same moment.
	Each []Action `yaml:"each"`

	line int
}

// Choice is an action with its relative probability. A Weight of 0 counts as 1.
type Choice struct {
	Action `yaml:",inline"`
	Weight int `yaml:"weight"`
}

// Action is what a step does. The fields that apply depend on Do (see Verbs).
type Action struct {
	Do    string  `yaml:"do" json:"do"`
	Node  Pick    `yaml:"node" json:"node,omitzero"`    // the target
	For   Span    `yaml:"for" json:"-"`                 // how long it lasts
	By    Span    `yaml:"by" json:"-"`                  // how much
	Share float64 `yaml:"share" json:"share,omitempty"` // a fraction from 0 to 1
	Kind  string  `yaml:"kind" json:"kind,omitempty"`
	// These describe the instance of an owner's action.
	Name      string `yaml:"name" json:"name,omitempty"`
	Owner     int    `yaml:"owner" json:"owner,omitempty"`
	Replicas  int    `yaml:"replicas" json:"replicas,omitempty"`
	Partition string `yaml:"partition" json:"partition,omitempty"`
	Operators string `yaml:"operators" json:"operators,omitempty"` // "honest": only honest nodes; "": any member
	PackMiB   int    `yaml:"pack-mib" json:"packMiB,omitempty"`    // 0: random
}

// Step is one action at its time.
type Step struct {
	N  int           `json:"n"` // its position in the schedule
	At time.Duration `json:"at"`
	Action
	For time.Duration `json:"for,omitempty"`
	By  time.Duration `json:"by,omitempty"`
	// Draw seeds the choices that the step leaves open.
	Draw uint64 `json:"draw"`
}

// String formats the step on one line, with times rounded to milliseconds.
func (s Step) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d at %v: %s", s.N, s.At.Round(time.Millisecond), s.Do)
	add := func(name string, v any, given bool) {
		if given {
			fmt.Fprintf(&b, " %s=%v", name, v)
		}
	}
	add("node", s.Node, s.Node != "")
	add("kind", s.Kind, s.Kind != "")
	add("for", s.For.Round(time.Millisecond), s.For != 0)
	add("by", s.By.Round(time.Millisecond), s.By != 0)
	add("share", s.Share, s.Share != 0)
	add("name", s.Name, s.Name != "")
	add("owner", s.Owner, s.Owner != 0)
	add("replicas", s.Replicas, s.Replicas != 0)
	add("partition", s.Partition, s.Partition != "")
	add("operators", s.Operators, s.Operators != "")
	add("pack-mib", s.PackMiB, s.PackMiB != 0)
	return b.String()
}
