package overview

import (
	"fmt"
	"strings"

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/text/advice"
	"github.com/formthefog/formation/internal/text/phrase"
)

// othersTally counts the parts of a forecast that concern the apps of other owners.
type othersTally struct{ restart, wait, loseData, stayOff, loseCopy, loseLastCopy, loseMajority int }

func (t *othersTally) addReplica(r plan.ReplicaForecast) {
	switch {
	case r.Obstacle == plan.OnlyCopy:
		t.loseData++
	case r.Verdict == plan.Restarts:
		t.restart++
	case r.Verdict == plan.StaysOff:
		t.stayOff++
	default:
		t.wait++
	}
}

func (t *othersTally) addCopy(c plan.CopyForecast) {
	if c.IsLast {
		t.loseLastCopy++
	} else {
		t.loseCopy++
	}
}

// describeOthers returns one line for all of them, or none. word names the dying node in a command.
func (n narrator) describeOthers(t othersTally, word string) []NetworkFate {
	f := NetworkFate{Fate: Fate{Severity: Notice, Name: n.dying}, Kind: KindOtherOwners}
	var parts []string
	add := func(severity Severity, count int, noun, words string) {
		if count == 0 {
			return
		}
		if parts = append(parts, phrase.Count(count, noun)+" "+words); compareSeverities(severity, f.Severity) < 0 {
			f.Severity = severity
		}
	}
	add(Critical, t.loseData, "replica", "would wait, and lose all data if "+n.dying+" never returned")
	add(Critical, t.loseLastCopy, "replica", "would lose the last reachable copy")
	add(Critical, t.wait, "replica", "would wait")
	add(Critical, t.loseMajority, "group", "of voters would lose the majority")
	add(Warning, t.loseCopy, "replica", "would lose a copy")
	add(Warning, t.stayOff, "stopped replica", "would stay off, and might lose data")
	add(Notice, t.restart, "replica", "would restart on other nodes")
	if len(parts) == 0 {
		return nil
	}
	f.Text = fmt.Sprintf("%s also serves other owners: %s", n.dying, strings.Join(parts, "; "))
	f.Remedies = remediesOf(advice.Textf("to list their apps too: {form node status %s --what-if --all}", word))
	return []NetworkFate{f}
}
