package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/config"
	"github.com/formthefog/formation/cmd/internal/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/reconcile/plan"
)

// recordNodeChanges records changes in the records of other nodes, because their own history is
// unavailable while they are down.
func (c *eventRecorder) recordNodeChanges(last, now specView) {
	if last == nil || now == nil || last.Version() == now.Version() {
		return
	}
	before := map[stmt.Key]crdt.Node{}
	for _, n := range last.Nodes() {
		before[n.Key] = n
	}
	for _, n := range now.Nodes() {
		was, known := before[n.Key]
		if !known || n.Key == c.self || n.Twin != "" { // the records of twins contradict each other
			continue
		}
		if was.Version != n.Version {
			c.record(history.PastEvent{Kind: kindVersion, Node: n.Key, Text: fmt.Sprintf("runs formd %s (was %s)", n.Version, was.Version)})
		}
		if what := nodeChanges(was, n); what != "" {
			c.record(history.PastEvent{Kind: kindConfig, Node: n.Key, Text: "changed its configuration: " + what})
		}
		switch {
		case n.Draining && !was.Draining:
			c.record(history.PastEvent{Kind: kindDraining, Node: n.Key, Text: drainingText})
		case !n.Draining && was.Draining:
			c.record(history.PastEvent{Kind: kindNotDraining, Node: n.Key, Text: notDrainingText})
		}
		switch full, before := plan.Unwritable(n.Labels), plan.Unwritable(was.Labels); {
		case full && !before:
			c.record(history.PastEvent{Kind: kindDiskFull, Node: n.Key, Text: "cannot write to its disk: it acknowledges no changes, or grants no leases"})
		case !full && before:
			c.record(history.PastEvent{Kind: kindDiskFree, Node: n.Key, Text: "can write to its disk again"})
		}
	}
}

// nodeChanges describes the configured fields that differ between two records of a node. It omits
// the disk, because the offer follows the free space.
func nodeChanges(was, is crdt.Node) string {
	var out []string
	changed := func(what, before, after string) {
		if before != after {
			out = append(out, fmt.Sprintf("%s %s (was %s)", what, orNone(after), orNone(before)))
		}
	}
	changed("name", was.Name, is.Name)
	changed("cpus", fmt.Sprint(was.Total.CPUs), fmt.Sprint(is.Total.CPUs))
	changed("memory", config.Size(was.Total.Memory).String(), config.Size(is.Total.Memory).String())
	changed("region", was.Region, is.Region)
	changed("accel", was.Accel, is.Accel)
	changed("label", labelText(was.Labels), labelText(is.Labels))
	changed("accept", api.AcceptText(was.Labels[plan.AcceptLabel]), api.AcceptText(is.Labels[plan.AcceptLabel]))
	return strings.Join(out, ", ")
}

func orNone(s string) string {
	if s == "" {
		return "none"
	}
	return s
}

// labelText formats the labels that the operator set, without formd's own.
func labelText(labels map[string]string) string {
	var out []string
	for _, k := range slices.Sorted(maps.Keys(labels)) {
		if !strings.HasPrefix(k, "formd.") {
			out = append(out, k+"="+labels[k])
		}
	}
	return strings.Join(out, " ")
}
