package receipt

import (
	"errors"
	"fmt"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// Fault is the code of a reason not to trust a sum.
type Fault string

// The faults of a chain.
const (
	Changed   Fault = "changed"   // a receipt is not as the node signed it
	Missing   Fault = "missing"   // a receipt was left out
	Rewritten Fault = "rewritten" // the node has signed two different histories
	Expired   Fault = "expired"   // the node no longer keeps a receipt of the period
)

// Finding is a fault with its explanation.
type Finding struct {
	Fault Fault
	Text  string
}

// maxFindings limits the findings of one chain.
const maxFindings = 10

// Checked is the result of Check.
type Checked struct {
	Receipts []Signed // the valid ones, in order, each once
	Findings []Finding
}

// Check verifies a part of the chain between a node and an owner. The part is complete if it starts
// with the first receipt or with one from before since, has no gap, and ends with an open receipt.
func Check(network stmt.NetworkID, node, owner stmt.Key, raws [][]byte, since time.Time) Checked {
	var c Checked
	invalid := uint64(0) // since the last valid receipt; their absence needs no second finding
	for i, raw := range raws {
		r, err := Decode(raw)
		if err == nil && (r.Network != network || r.Node != node || r.Owner != owner) {
			err = errors.New("it belongs to another network, node or owner")
		}
		if err != nil {
			c.note(Changed, "entry %d of %d is not a valid receipt: %v", i+1, len(raws), err)
			invalid++
			continue
		}
		if len(c.Receipts) == 0 || c.checkLink(c.Receipts[len(c.Receipts)-1], r, invalid) {
			c.Receipts, invalid = append(c.Receipts, r), 0
		}
	}
	head, hasHead := c.Head()
	if !hasHead && invalid == 0 {
		c.note(Missing, "the end of the chain is missing, so later receipts may exist")
	}
	if len(c.Receipts) > 0 {
		switch first := c.Receipts[0]; {
		case first.Seq == 1, !first.Open && first.Start().Before(since):
		case first.Seq == head.Kept:
			c.note(Expired, "the node no longer keeps the receipts from before %s", formatTime(first.Start()))
		default:
			c.note(Missing, "the receipts before number %d (%s) are missing", first.Seq, formatTime(first.Start()))
		}
	}
	return c
}

// checkLink reports whether r may count after prev.
func (c *Checked) checkLink(prev, r Signed, invalid uint64) bool {
	switch {
	case r.Seq <= prev.Seq || prev.Open:
		c.note(Changed, "receipt %d is repeated or out of order", r.Seq)
		return false
	case r.Seq == prev.Seq+1 && r.Prev != prev.ID:
		c.note(Rewritten, "receipt %d follows another version of receipt %d", r.Seq, prev.Seq)
	case r.Seq <= prev.Seq+1+invalid:
	case r.Seq == prev.Seq+2:
		c.note(Missing, "receipt %d is missing, after %s", prev.Seq+1, formatTime(prev.End()))
	default:
		c.note(Missing, "receipts %d to %d are missing, after %s", prev.Seq+1, r.Seq-1, formatTime(prev.End()))
	}
	return true
}

func (c *Checked) note(f Fault, format string, args ...any) {
	if len(c.Findings) < maxFindings {
		c.Findings = append(c.Findings, Finding{f, fmt.Sprintf(format, args...)})
	}
}

func formatTime(t time.Time) string { return t.Format(time.RFC3339) }

// Head returns the open receipt at the end of the chain.
func (c Checked) Head() (Signed, bool) {
	if n := len(c.Receipts); n > 0 && c.Receipts[n-1].Open {
		return c.Receipts[n-1], true
	}
	return Signed{}, false
}

// LastClosed returns the latest receipt that is not open. A reader should remember it for Compare.
func (c Checked) LastClosed() (Signed, bool) {
	for i := len(c.Receipts) - 1; i >= 0; i-- {
		if !c.Receipts[i].Open {
			return c.Receipts[i], true
		}
	}
	return Signed{}, false
}

// Compare checks that the chain still contains seen, a closed receipt from an earlier reading. The
// chain must have been requested from seen onwards. ok is false if the node contradicts itself.
func (c Checked) Compare(seen Signed) (_ Finding, ok bool) {
	head, hasHead := c.Head()
	switch {
	case !hasHead: // Check has reported it
	case head.Seq <= seen.Seq:
		return Finding{Missing, fmt.Sprintf("the node showed receipt %d earlier, and now says that it never signed that one", seen.Seq)}, false
	case c.Contradicts(seen), c.Receipts[0].Seq > seen.Seq+1 && c.Receipts[0].From < seen.To:
		return Finding{Rewritten, fmt.Sprintf("the node has rewritten its receipts up to %s since it last showed them", formatTime(seen.End()))}, false
	case c.Receipts[0].Seq > max(seen.Seq+1, head.Kept):
		return Finding{Missing, fmt.Sprintf("the node leaves out receipt %d, which it showed before", seen.Seq)}, false
	}
	return Finding{}, true
}

// Contradicts reports whether the chain has, or links to, another version of the closed receipt seen.
// Unlike Compare, it accepts a chain that is older than seen.
func (c Checked) Contradicts(seen Signed) bool {
	for _, r := range c.Receipts {
		if r.Seq == seen.Seq && !r.Open && r.ID != seen.ID || r.Seq == seen.Seq+1 && r.Prev != seen.ID {
			return true
		}
	}
	return false
}

// Overlap returns the start of the first receipt that begins before the previous one ended. An honest
// node signs such a receipt after its clock was set back.
func (c Checked) Overlap() (time.Time, bool) {
	for i := 1; i < len(c.Receipts); i++ {
		if c.Receipts[i].From < c.Receipts[i-1].To {
			return c.Receipts[i].Start(), true
		}
	}
	return time.Time{}, false
}

// Continues reports whether unbroken links lead from the closed receipt seen to the end of the chain.
func (c Checked) Continues(seen Signed) bool {
	last := seen
	for _, r := range c.Receipts {
		if r.Seq == last.Seq+1 && r.Prev == last.ID {
			last = r
		}
	}
	return last.Open
}
