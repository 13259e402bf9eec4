package admin

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// NodeLabelsText formats the labels that the operator set, and whose instances the node accepts.
// formd's own labels appear in other columns, or are internal.
func NodeLabelsText(m map[string]string) string {
	own := lists.Filter(slices.Sorted(maps.Keys(m)), func(k string) bool { return !strings.HasPrefix(k, "formd.") })
	text := lists.Join(own, " ", func(k string) string { return k + "=" + m[k] })
	if label, says := m[nodelabel.Accept]; says {
		text = strings.TrimSpace("accept=" + api.DescribeAcceptLabel(label) + " " + text)
	}
	return text
}

// EquivocationsText lists the versions for which a node has signed two different statements.
func EquivocationsText(list []api.Equivocation) string {
	return lists.Join(list, "; ", func(e api.Equivocation) string {
		return fmt.Sprintf("two %s statements under epoch %d, seq %d", e.Kind, e.Epoch, e.Seq)
	})
}

// LimitsText lists the limits of q that are set.
func LimitsText(q stmt.Quota) string {
	var out []string
	add := func(isSet bool, text string) {
		if isSet {
			out = append(out, text)
		}
	}
	add(q.Replicas > 0, phrase.Count(q.Replicas, "replica"))
	add(q.CPUs > 0, phrase.Count(q.CPUs, "CPU"))
	add(q.Memory > 0, phrase.Bytes(q.Memory)+" of memory")
	add(q.Disk > 0, phrase.Bytes(q.Disk)+" of disk")
	return strings.Join(out, ", ")
}

// StrangerLimitsText describes the limits that a node publishes; "" if it publishes none.
func StrangerLimitsText(l api.StrangerLimits) string {
	if l.ClosedPorts == nil {
		return ""
	}
	var parts []string
	for _, limit := range []struct {
		amount uint64
		text   string
	}{
		{l.SendSpeed, "send " + phrase.Bytes(l.SendSpeed) + "/s"}, {l.ReceiveSpeed, "receive " + phrase.Bytes(l.ReceiveSpeed) + "/s"},
		{l.Connections, fmt.Sprint(l.Connections, " new connections/s")},
		{l.DiskSpeed, "disk " + phrase.Bytes(l.DiskSpeed) + "/s"}, {l.DiskOperations, fmt.Sprint(l.DiskOperations, " disk operations/s")},
		{uint64(len(l.ClosedPorts)), "closed outgoing ports " + strings.Trim(fmt.Sprint(l.ClosedPorts), "[]")},
	} {
		if limit.amount > 0 {
			parts = append(parts, limit.text)
		}
	}
	return strings.Join(append(parts, "outgoing flows are logged"), ", ")
}
