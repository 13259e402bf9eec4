package overview

import (
	"github.com/formthefog/formation/cmd/internal/protocol/attention"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
)

// adviseOnStateLog returns the remedies for a node whose state log has lost statements.
func adviseOnStateLog(kind string) []advice.Text {
	putBack := advice.Plain("if you have a copy of its folder state, stop formd, put that folder back below --data, and start formd")
	if kind == attention.StateAwaited {
		return []advice.Text{
			advice.Plain("start another node of the swarm"), putBack,
			advice.Plain("to go on without the lost statements, remove state/resync below --data and restart formd"),
		}
	}
	return []advice.Text{
		advice.Textf("check your apps, and ship again what is missing or out of date: {form ls}"), putBack,
		advice.Plain("to end this warning, remove state/loss below --data and restart formd"),
	}
}
