package crdt

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// An opening is one way into an instance: a public port, a domain, an SSH key, a delegate, or that it runs at all. The
// owner's statements mark the openings that they withdraw. A losing statement with the latest mark of one is a rival, so
// the opening stays withdrawn, whatever else the other side of a split has changed.

const (
	// maxMarks is how many openings a document remembers. The latest marks count.
	maxMarks = 128
	// maxMarkRivals limits the rivals that a document keeps for its marks. Each side of a split needs one.
	maxMarkRivals = 8
)

// Parts of the entries of Expose and Domains; see package reach.
const publicSuffix, formerOption = " public", " former="

// opening is the sum of an opening's name.
type opening uint32

func openingOf(kind, name string) opening {
	sum := sha256.Sum256([]byte(kind + " " + name))
	return opening(binary.BigEndian.Uint32(sum[:]))
}

// mark is the owner's last change of an opening that was withdrawn at least once.
type mark struct {
	_  struct{} `cbor:",toarray"`
	Of opening
	// Stamp is higher than all that its author knew. An odd one withdraws the opening, and an even one allows it again.
	Stamp uint64
}

func (m mark) isWithdrawal() bool { return m.Stamp%2 == 1 }

// readMarks returns the marks in ops, the latest first, or nil unless they are valid.
func readMarks(ops []appspec.Op) (marks []mark) {
	at := appspec.FindOp(ops, appspec.KeyMarks)
	if at < 0 || stmt.Unmarshal(ops[at].Value, &marks) != nil || len(marks) > maxMarks ||
		slices.ContainsFunc(marks, func(m mark) bool { return !appspec.IsValidCounter(m.Stamp) }) {
		return nil
	}
	return latestMarks(marks)
}

// latestMarks returns the marks that count, the latest first. It reorders all.
func latestMarks(all []mark) (latest []mark) {
	slices.SortFunc(all, func(a, b mark) int { return cmp.Or(cmp.Compare(b.Stamp, a.Stamp), cmp.Compare(a.Of, b.Of)) })
	seen := map[opening]bool{}
	for _, m := range all {
		if len(latest) < maxMarks && !seen[m.Of] {
			latest, seen[m.Of] = append(latest, m), true
		}
	}
	return latest
}

// withdraw removes the openings that selects accepts. It changes the lists of s in place.
func withdraw(s *appspec.Spec, selects func(opening) bool) {
	if s.Phase != appspec.PhaseStopped && selects(openingOf("phase", string(appspec.PhaseRunning))) {
		s.Phase = appspec.PhaseStopped
	}
	for i, entry := range s.Expose {
		if port, isPublic := strings.CutSuffix(entry, publicSuffix); isPublic && selects(openingOf("port", port)) {
			s.Expose[i] = port
		}
	}
	s.Domains = slices.DeleteFunc(s.Domains, func(rule string) bool {
		address, _, _ := strings.Cut(rule, " ")
		return selects(openingOf("domain", address))
	})
	s.SSHKeys = slices.DeleteFunc(s.SSHKeys, func(line string) bool { return selects(openingOf("ssh", keyOfLine(line))) })
	s.Delegates = slices.DeleteFunc(s.Delegates, func(k stmt.Key) bool { return selects(openingOf("delegate", string(k[:]))) })
}

// keyOfLine returns the key in a line of authorized_keys, without its options and its comment.
func keyOfLine(line string) string {
	key, _ := lists.Find(strings.Fields(line), func(word string) bool { return strings.HasPrefix(word, "AAAA") })
	return cmp.Or(key, line)
}

// listOpenings leaves out the domains that a ship has removed, and that stay only for its fallback.
func listOpenings(s *appspec.Spec) (all []opening) {
	current := *s
	current.Domains = lists.Filter(s.Domains, func(rule string) bool { return !strings.Contains(rule, formerOption) })
	withdraw(&current, func(o opening) bool { all = append(all, o); return false })
	return all
}

// findMovedSite returns the site's former port, if a change has replaced it by a new one. That port is not withdrawn,
// because the former release would be left without a site.
func findMovedSite(old, now *appspec.Spec) (port opening, isMoved bool) {
	isSite := func(entry string) bool { return strings.HasSuffix(entry, "/tcp"+publicSuffix) }
	was, had := lists.Find(old.Expose, isSite)
	is, has := lists.Find(now.Expose, isSite)
	was = strings.TrimSuffix(was, publicSuffix)
	return openingOf("port", was), had && has && !slices.Contains(old.Expose, is) && !slices.Contains(now.Expose, was)
}

// nextMarks returns the marks after a change from old to now. isNeeded means that a known one would undo the change.
func nextMarks(known []mark, old, now *appspec.Spec) (marks []mark, isNeeded bool) {
	known = latestMarks(known)
	stamp, open := uint64(0), listOpenings(now)
	site, isMoved := findMovedSite(old, now)
	if len(known) > 0 {
		stamp = (known[0].Stamp | 1) + 1
	}
	for _, o := range listOpenings(old) {
		if !slices.Contains(open, o) && (o != site || !isMoved) {
			marks = append(marks, mark{Of: o, Stamp: stamp + 1})
		}
	}
	for _, m := range known {
		if m.isWithdrawal() && slices.Contains(open, m.Of) { // perhaps by a delegate, or in a stored change without marks
			m.Stamp, isNeeded = stamp, true
		}
		marks = append(marks, m)
	}
	return latestMarks(marks), isNeeded
}

// markOpenings returns the values of the next root, which changes old to now. A spec that fills its root goes without
// marks, unless an earlier statement would then overrule it.
func (d *document) markOpenings(vals []appspec.Op, old, now *appspec.Spec) ([]appspec.Op, error) {
	marks, isNeeded := nextMarks(collectMarks(d.listContenders()), old, now)
	vals = slices.DeleteFunc(vals, func(op appspec.Op) bool { return op.Key == appspec.KeyMarks })
	if len(marks) == 0 || len(vals)+1 >= MaxOps && !isNeeded {
		return vals, nil
	}
	value, err := stmt.Marshal(marks)
	return append(vals, appspec.Op{Key: appspec.KeyMarks, Value: value}), err
}

// withMarks adds to an owner's change the op that turns the marks of the values before into those after.
func withMarks(ops, before, after []appspec.Op) []appspec.Op {
	marks := readMarks(after)
	if slices.Equal(readMarks(before), marks) {
		return ops
	}
	op := appspec.Removal(appspec.KeyMarks)
	if marks != nil {
		op = after[appspec.FindOp(after, appspec.KeyMarks)]
	}
	ops = append(slices.Clone(ops), op)
	appspec.SortOps(ops)
	return ops
}

// isOnlyStop reports whether a change loses nothing when it becomes a rival.
func isOnlyStop(ops []appspec.Op) bool {
	var s appspec.Spec
	s.SetValues(ops)
	return len(ops) == 2 && appspec.FindOp(ops, appspec.KeyMarks) >= 0 && s.Phase == appspec.PhaseStopped
}

func collectMarks(from []*contender) (all []mark) {
	for _, c := range from {
		all = append(all, c.marks...)
	}
	return all
}

// findWithdrawn selects the openings that only the rivals have withdrawn.
func (d *document) findWithdrawn() func(opening) bool {
	marks := latestMarks(collectMarks(d.listCounted()))
	if d.root.contender != nil {
		marks = slices.DeleteFunc(marks, func(m mark) bool { return slices.Contains(d.root.contender.marks, m) })
	}
	return func(o opening) bool {
		return slices.ContainsFunc(marks, func(m mark) bool { return m.Of == o && m.isWithdrawal() })
	}
}

// applyWithdrawals also changes the fallback, or a failed release would bring an opening back.
func (d *document) applyWithdrawals(s *appspec.Spec) {
	isWithdrawn := d.findWithdrawn()
	withdraw(s, isWithdrawn)
	previous := appspec.Spec{Expose: slices.Clone(s.Fallback.Expose), SSHKeys: slices.Clone(s.Fallback.SSHKeys)}
	withdraw(&previous, isWithdrawn)
	s.Fallback.Expose, s.Fallback.SSHKeys = previous.Expose, previous.SSHKeys
}

// listDelegates returns those of the root that no rival has withdrawn. The merge accepts the changes of all, because it
// must not depend on when a rival arrives.
func (d *document) listDelegates() []stmt.Key {
	if len(d.rivals) == 0 {
		return d.delegates
	}
	s := appspec.Spec{Delegates: slices.Clone(d.delegates)}
	withdraw(&s, d.findWithdrawn())
	return s.Delegates
}
