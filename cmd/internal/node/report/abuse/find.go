// Package abuse answers abuse reports: it finds their addresses and times in a node's log of flows.
// It contacts nobody, and judges nothing.
package abuse

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/abusereport"
	"github.com/formthefog/formation/fogvm/vmhost/flowlog"
)

var gapReasons = map[flowlog.Cause]string{
	flowlog.NotKept:     "the log does not reach back that far",
	flowlog.Overflow:    "it opened more connections than its shim could keep for formd",
	flowlog.Interrupted: "its VM or the host ended before its flows were saved",
	flowlog.OlderShim:   "an older version of formd started it, so its flows are not logged",
	flowlog.Damaged:     "a part of the log is damaged",
}

// Find answers a query from a node's log.
func Find(ctx context.Context, log *flowlog.Log, q api.FlowQuery) (api.FlowReport, error) {
	out := api.FlowReport{At: q.At.UTC(), Within: int(q.Within.Seconds()), Matches: []api.FlowMatch{}, Gaps: []api.FlowGap{}}
	found, err := log.Find(ctx, flowlog.Query(q))
	if err != nil {
		return out, err
	}
	for _, m := range found.Matches {
		match := api.FlowMatch{
			Guest: describeGuest(m.Guest), By: string(m.Role), Certain: m.Certain, Count: m.Count, First: m.First, Last: m.Last, Flows: []api.Flow{},
		}
		for _, f := range m.Flows {
			protocol := "tcp"
			if f.UDP {
				protocol = "udp"
			}
			match.Flows = append(match.Flows, api.Flow{
				Protocol: protocol, Source: f.From.String(), Destination: f.To.String(), Start: f.Start, LastSeen: f.Seen, Refused: f.From == flowlog.NoSource,
			})
		}
		out.Matches = append(out.Matches, match)
	}
	for _, g := range found.Gaps {
		out.Gaps = append(out.Gaps, api.FlowGap{From: g.From, To: g.To, Code: string(g.Cause), Reason: gapReasons[g.Cause], Guest: describeGuest(g.Guest)})
	}
	if len(out.Matches) > 0 || q.Within >= abusereport.ZoneSpan {
		return out, nil
	}
	q.Within = abusereport.ZoneSpan
	found, err = log.Find(ctx, flowlog.Query(q))
	if i := slices.IndexFunc(found.Matches, func(m flowlog.Match) bool { return m.Certain }); i >= 0 {
		out.Nearest = &found.Matches[i].Flows[0].Start
	}
	return out, err
}

func describeGuest(g flowlog.Guest) api.FlowGuest {
	instance, slot, _ := strings.Cut(g.VM, "-")
	number, _ := strconv.Atoi(slot) // formd names each VM "INSTANCE-SLOT"
	return api.FlowGuest{Instance: instance, Name: g.Name, Slot: number, Owner: g.Owner}
}
