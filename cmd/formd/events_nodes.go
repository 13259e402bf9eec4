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

// neighbours tells what other nodes say of themselves since the last look: the history of a
// machine that is down can be asked no more.
func (c *chronicle) neighbours(last, now wishView) {
	if last == nil || now == nil || last.Version() == now.Version() {
		return
	}
	before := map[stmt.Key]crdt.Node{}
	for _, n := range last.Nodes() {
		before[n.Key] = n
	}
	for _, n := range now.Nodes() {
		was, known := before[n.Key]
		if !known || n.Key == c.self || n.Twin != "" { // two machines with one key contradict each other
			continue
		}
		if was.Version != n.Version {
			c.keep(history.PastEvent{Kind: kindVersion, Node: n.Key, Text: fmt.Sprintf("runs formd %s (was %s)", n.Version, was.Version)})
		}
		if what := nodeChanges(was, n); what != "" {
			c.keep(history.PastEvent{Kind: kindConfig, Node: n.Key, Text: "has another configuration: " + what})
		}
		switch {
		case n.Draining && !was.Draining:
			c.keep(history.PastEvent{Kind: kindDrains, Node: n.Key, Text: drains})
		case !n.Draining && was.Draining:
			c.keep(history.PastEvent{Kind: kindDrained, Node: n.Key, Text: drained})
		}
		switch full, before := plan.Unwritable(n.Labels), plan.Unwritable(was.Labels); {
		case full && !before:
			c.keep(history.PastEvent{Kind: kindDiskFull, Node: n.Key, Text: "cannot write its disk: it acknowledges nothing, or grants no lease"})
		case !full && before:
			c.keep(history.PastEvent{Kind: kindDiskFree, Node: n.Key, Text: "can write its disk again"})
		}
	}
}

// nodeChanges says what differs between two registers of a node that its operator has
// configured. Its disk is left out: the offer follows the free room.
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

// labelText has the labels that an operator has given, and none of formd's own.
func labelText(labels map[string]string) string {
	var out []string
	for _, k := range slices.Sorted(maps.Keys(labels)) {
		if !strings.HasPrefix(k, "formd.") {
			out = append(out, k+"="+labels[k])
		}
	}
	return strings.Join(out, " ")
}
