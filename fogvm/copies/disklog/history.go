package disklog

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	rules "github.com/formthefog/formation/crdt/copyrules"
)

// maxSpans limits a history. Copies that parted before its oldest span compare all their data.
const maxSpans = 64

// span is the time from one Lead to the next. Its random tag tells apart two continuations of the same
// epoch, as after the restore of a host.
type span struct {
	Start rules.Position `json:"start"`
	Tag   uint64         `json:"tag"`
	// End is the last write of the span that the next span builds on. The last span has none.
	End uint64 `json:"end,omitempty"`
}

// history lists the spans that led to a copy's content, oldest first. It is never modified.
type history []span

// continued returns the history that leaves h at the position end, and goes on at start.
func (h history) continued(end, start rules.Position) history {
	next := slices.Clone(h[max(0, len(h)-maxSpans+1):])
	if n := len(next); n > 0 {
		next[n-1].End = end.Seq
	}
	return append(next, span{Start: start, Tag: rand.Uint64()})
}

func (h history) endOf(i int, at rules.Position) uint64 {
	if i == len(h)-1 {
		return at.Seq
	}
	return h[i].End
}

// commonPosition returns the last position that two copies share, and whether they know of one.
func commonPosition(a history, atA rules.Position, b history, atB rules.Position) (rules.Position, bool) {
	for i, s := range slices.Backward(a) {
		if j := slices.IndexFunc(b, func(o span) bool { return o.Start == s.Start && o.Tag == s.Tag }); j >= 0 {
			return rules.Position{Epoch: s.Start.Epoch, Seq: min(a.endOf(i, atA), b.endOf(j, atB))}, true
		}
	}
	return rules.Position{}, false
}

func later(a, b rules.Position) rules.Position {
	if a.Before(b) {
		return b
	}
	return a
}

func earlier(a, b rules.Position) rules.Position {
	if a.Before(b) {
		return a
	}
	return b
}

// shape is everything that a commit carries besides the disks' content.
type shape struct {
	Sizes [Disks]int64 `json:"sizes"`
	// Replaced is a bound for all extents of a disk: the position at which it last changed at rest.
	Replaced [Disks]rules.Position `json:"replaced"`
	Label    []byte                `json:"label,omitempty"`
	History  history               `json:"history,omitempty"`
}

// check returns an error for a shape that no holder of epoch e would send.
func (s shape) check(e rules.Epoch) error {
	if len(s.Label) > MaxLabel || len(s.History) == 0 || len(s.History) > maxSpans || s.History[len(s.History)-1].Start.Epoch != e {
		return errors.New("the stream has an invalid label or history")
	}
	for disk, size := range s.Sizes {
		if size < 0 || size > maxDiskSize || s.Replaced[disk].Epoch > e {
			return fmt.Errorf("the stream describes an invalid disk of %d bytes", size)
		}
	}
	return nil
}
