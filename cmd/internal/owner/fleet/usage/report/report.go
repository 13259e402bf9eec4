// Package report sums receipts, and writes the sums as CSV and as JSON.
//
// Guarantees: only receipts with a valid signature count, each once. A report is complete only if
// every chain in it is. Its JSON contains the receipts, so [Recheck] needs nothing else.
//
// Not guaranteed: that a report contains every node's chain. No signature covers the list of chains.
package report

import (
	"cmp"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/receipt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/clip"
)

// Format is the value of Report.Format.
const Format = "formation-usage/1"

// Report is the usage of a period, with its evidence.
type Report struct {
	Format  string `json:"format"`
	Network string `json:"network"` // its ID
	Query
	// AsOf is the earliest time at which one of the nodes ended its chain. Later usage may be missing.
	AsOf     time.Time `json:"as_of,omitzero"`
	Complete bool      `json:"complete"` // there are no Problems
	Problems []Problem `json:"problems"`
	Warnings []Problem `json:"warnings"`
	Rows     []Row     `json:"rows"`
	Total    Totals    `json:"total"`
	Chains   []Chain   `json:"chains"`
}

// Chain is a part of the receipts between one node and one owner.
type Chain struct {
	Node     stmt.Key `json:"node"`
	NodeName string   `json:"node_name"` // not signed
	Owner    stmt.Key `json:"owner"`
	Receipts [][]byte `json:"receipts"`
}

// Verified is a chain with the result of receipt.Check.
type Verified struct {
	Chain   Chain
	Checked receipt.Checked
}

// Problem says why sums may be wrong or incomplete.
type Problem struct {
	Code     receipt.Fault `json:"code"`
	Node     stmt.Key      `json:"node,omitzero"`
	NodeName string        `json:"node_name,omitempty"`
	Owner    stmt.Key      `json:"owner,omitzero"`
	Text     string        `json:"text"`
}

// The codes of problems, besides those of package receipt. Overlap and OneNode are only warnings.
const (
	Unreachable receipt.Fault = "unreachable" // the node did not answer
	Failed      receipt.Fault = "failed"      // it answered with an error
	Outdated    receipt.Fault = "outdated"    // its formd is below the floor
	Gone        receipt.Fault = "gone"        // it had receipts, and has left the network
	Overlap     receipt.Fault = "overlap"     // two of its receipts cover the same time
	OneNode     receipt.Fault = "one-node"    // the caller has no key, so only the connected node was asked
)

// Row has the sums of one group. It omits what the query does not group by.
type Row struct {
	Start    time.Time      `json:"start,omitzero"`
	Owner    stmt.Key       `json:"owner,omitzero"`
	Node     stmt.Key       `json:"node,omitzero"`
	NodeName string         `json:"node_name,omitempty"`
	Instance string         `json:"instance,omitempty"`
	Name     string         `json:"name,omitempty"` // the instance's latest
	Slot     *int           `json:"slot,omitempty"`
	Pack     string         `json:"pack,omitempty"`
	Source   receipt.Source `json:"source"` // the worst in the group
	Totals
}

type groupKey struct {
	start          time.Time
	owner, node    stmt.Key
	instance, pack string
	slot           int // -1: all
}

type group struct {
	row     Row
	namedAt int64
	sum     receipt.Amounts
}

// Make sums the chains. problems are those that the caller found, such as nodes that did not answer.
func Make(network stmt.NetworkID, q Query, chains []Verified, problems []Problem) Report {
	r := Report{
		Format: Format, Network: network.String(), Query: q, Problems: append([]Problem{}, problems...), Warnings: []Problem{}, Rows: []Row{}, Chains: []Chain{},
	}
	r.By = append([]string{}, q.By...)
	groups := map[groupKey]*group{}
	for _, v := range chains {
		r.addChain(v)
		for _, signed := range v.Checked.Receipts {
			for _, l := range signed.Lines {
				if q.includes(signed.Receipt) && q.selects(l) {
					addLine(groups, q, v.Chain, signed.Receipt, l)
				}
			}
		}
	}
	var total receipt.Amounts
	for _, g := range slices.SortedFunc(maps.Values(groups), func(x, y *group) int { return compareRows(x.row, y.row) }) {
		g.row.Totals, total = totalsOf(g.sum), total.Plus(g.sum)
		r.Rows = append(r.Rows, g.row)
	}
	r.Total, r.Complete = totalsOf(total), len(r.Problems) == 0
	return r
}

func (r *Report) addChain(v Verified) {
	c := v.Chain
	r.Chains = append(r.Chains, c)
	for _, f := range v.Checked.Findings {
		if p := c.Problem(f); !slices.Contains(r.Problems, p) {
			r.Problems = append(r.Problems, p)
		}
	}
	if at, ok := v.Checked.Overlap(); ok {
		text := fmt.Sprintf("two receipts cover the time after %s; the node's clock was set back, or the node claims that time twice", at.Format(time.RFC3339))
		r.Warnings = append(r.Warnings, c.Problem(receipt.Finding{Fault: Overlap, Text: text}))
	}
	if head, ok := v.Checked.Head(); ok && (r.AsOf.IsZero() || head.End().Before(r.AsOf)) {
		r.AsOf = head.End()
	}
}

// Problem attributes a finding to the chain.
func (c Chain) Problem(f receipt.Finding) Problem {
	return Problem{Code: f.Fault, Node: c.Node, NodeName: c.NodeName, Owner: c.Owner, Text: f.Text}
}

func addLine(groups map[groupKey]*group, q Query, c Chain, r receipt.Receipt, l receipt.Line) {
	row, slot := Row{Start: q.startOfGroup(r.Start())}, -1
	if q.groupsBy("owner") {
		row.Owner = c.Owner
	}
	if q.groupsBy("node") {
		row.Node, row.NodeName = c.Node, c.NodeName
	}
	if q.groupsBy("instance", "replica") {
		row.Instance = l.Instance
	}
	if q.groupsBy("replica") {
		slot = int(l.Slot)
		row.Slot = &slot
	}
	if q.groupsBy("pack") {
		row.Pack = l.Pack
	}
	key := groupKey{row.Start, row.Owner, row.Node, row.Instance, row.Pack, slot}
	g := groups[key]
	if g == nil {
		g = &group{row: row}
		groups[key] = g
	}
	if row.Instance != "" && l.Name != "" && r.To >= g.namedAt {
		g.row.Name, g.namedAt = l.Name, r.To
	}
	g.sum, g.row.Source = g.sum.Plus(l.Amounts), g.row.Source.Worse(l.Source)
}

func compareRows(x, y Row) int {
	slots := 0
	if x.Slot != nil && y.Slot != nil {
		slots = cmp.Compare(*x.Slot, *y.Slot)
	}
	return cmp.Or(x.Start.Compare(y.Start), x.Owner.Compare(y.Owner), cmp.Compare(x.Name, y.Name), cmp.Compare(x.Instance, y.Instance),
		slots, cmp.Compare(x.NodeName, y.NodeName), x.Node.Compare(y.Node), cmp.Compare(x.Pack, y.Pack))
}

// Export is a report that was read from a file, with its chains verified again.
type Export struct {
	Network  stmt.NetworkID
	Query    Query
	Chains   []Verified
	Problems []Problem // those that the file lists, and those that Recheck has found in its sums
}

// Recheck reads a report in JSON and trusts none of it. Pass the result to Make, which reports the
// faults of the chains. The error means that the file is no report.
func Recheck(data []byte) (Export, error) {
	var file Report
	if err := json.Unmarshal(data, &file); err != nil {
		return Export{}, errors.New(clip.Printable(err.Error()))
	}
	network, err := hex.DecodeString(file.Network)
	if file.Format != Format || err != nil || len(network) != len(stmt.NetworkID{}) {
		return Export{}, fmt.Errorf("it lacks the format %s or the ID of a network", Format)
	}
	e := Export{Network: stmt.NetworkID(network), Query: file.Query}
	e.Query.Instance, e.Query.Name = clip.Printable(file.Instance), clip.Printable(file.Name)
	if err := e.Query.Check(); err != nil {
		return Export{}, err
	}
	for _, p := range file.Problems {
		p.Code, p.NodeName, p.Text = receipt.Fault(clip.Printable(string(p.Code))), clip.Printable(p.NodeName), clip.Printable(p.Text)
		e.Problems = append(e.Problems, p)
	}
	seen := map[[2]stmt.Key]bool{}
	for _, c := range file.Chains {
		if c.NodeName = clip.Printable(c.NodeName); seen[[2]stmt.Key{c.Node, c.Owner}] {
			e.Problems = append(e.Problems, c.Problem(receipt.Finding{Fault: receipt.Changed, Text: "the file lists this chain twice"}))
			continue
		}
		seen[[2]stmt.Key{c.Node, c.Owner}] = true
		e.Chains = append(e.Chains, Verified{c, receipt.Check(e.Network, c.Node, c.Owner, c.Receipts, e.Query.Since)})
	}
	again := Make(e.Network, e.Query, e.Chains, nil)
	if again.Total != file.Total || !reflect.DeepEqual(again.Rows, file.Rows) || !again.AsOf.Equal(file.AsOf) {
		e.Problems = append(e.Problems, Problem{Code: receipt.Changed, Text: "the sums in the file are not those of its receipts"})
	}
	return e, nil
}

// Totals are receipt.Amounts in seconds, bytes, and bytes times seconds.
type Totals struct {
	RunningSeconds            float64 `json:"running_seconds"`
	ReadySeconds              float64 `json:"ready_seconds"`
	CPUSeconds                float64 `json:"cpu_seconds"`
	ReservedCPUSeconds        float64 `json:"reserved_cpu_seconds"`
	MemoryByteSeconds         float64 `json:"memory_byte_seconds"`
	ReservedMemoryByteSeconds float64 `json:"reserved_memory_byte_seconds"`
	DiskByteSeconds           float64 `json:"disk_byte_seconds"`
	ReservedDiskByteSeconds   float64 `json:"reserved_disk_byte_seconds"`
	StandbyByteSeconds        float64 `json:"standby_byte_seconds"`
	RetainedByteSeconds       float64 `json:"retained_byte_seconds"`
	ReadBytes                 uint64  `json:"read_bytes"`
	WrittenBytes              uint64  `json:"written_bytes"`
	ReceivedBytes             uint64  `json:"received_bytes"`
	SentBytes                 uint64  `json:"sent_bytes"`
}

func totalsOf(a receipt.Amounts) Totals {
	seconds := func(millis uint64) float64 { return float64(millis) / 1000 }
	bytes := func(kib uint64) float64 { return float64(kib) * 1024 }
	return Totals{
		seconds(a.RunningMillis), seconds(a.ReadyMillis), seconds(a.CPUMillis), seconds(a.VCPUMillis),
		bytes(a.MemoryKiBSeconds), bytes(a.ReservedMemoryKiBSeconds),
		bytes(a.DiskKiBSeconds), bytes(a.ReservedDiskKiBSeconds), bytes(a.StandbyKiBSeconds), bytes(a.RetainedKiBSeconds),
		a.ReadBytes, a.WrittenBytes, a.ReceivedBytes, a.SentBytes,
	}
}
