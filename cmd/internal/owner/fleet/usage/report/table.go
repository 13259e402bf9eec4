package report

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/receipt"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/internal/lists"
)

// Title names the period that the sums cover, and their instance.
func (r Report) Title() string {
	const layout = "2006-01-02 15:04"
	title, end := "usage", r.Until
	if r.Name != "" || r.Instance != "" {
		title += " of " + cmp.Or(r.Name, r.Instance)
	}
	if !r.AsOf.IsZero() && r.AsOf.After(r.Since) && (end.IsZero() || r.AsOf.Before(end)) {
		end = r.AsOf
	}
	if end.IsZero() {
		return fmt.Sprintf("%s since %s UTC", title, r.Since.UTC().Format(layout))
	}
	return fmt.Sprintf("%s from %s to %s UTC", title, r.Since.UTC().Format(layout), end.UTC().Format(layout))
}

// mixedSources marks a total of fake and real rows. It appears only in tables.
const mixedSources receipt.Source = "mixed"

// Table returns the main figures for people, with a total below several rows. A figure that was not
// measured is empty.
func (r Report) Table() (header []string, rows [][]string) {
	labels := slices.DeleteFunc([]column{
		{"START", []string{"hour", "day", "month"}, r.formatStart},
		{"OWNER", []string{"owner"}, func(row Row) string { return row.Owner.Short() }},
		{"INSTANCE", []string{"instance", "replica"}, r.formatInstance},
		{"NODE", []string{"node"}, func(row Row) string { return cmp.Or(row.NodeName, row.Node.Short()) }},
		{"PACK", []string{"pack"}, func(row Row) string { return phrase.ShortCID(row.Pack) }},
	}, func(c column) bool { return !r.groupsBy(c.groups...) })
	header = lists.Map(labels, func(c column) string { return c.name })
	header = append(header, "RUNNING", "READY", "CPU", "MEMORY", "DISK", "RETAINED", "READ", "WRITTEN", "NET IN", "NET OUT", "SOURCE")
	total := Row{Totals: r.Total}
	for _, row := range r.Rows {
		cells := lists.Map(labels, func(c column) string { return c.cell(row) })
		rows, total.Source = append(rows, append(cells, formatFigures(row)...)), total.Source.Worse(row.Source)
	}
	if total.Source == receipt.Fake && slices.ContainsFunc(r.Rows, func(row Row) bool { return row.Source != receipt.Fake }) {
		total.Source = mixedSources
	}
	if len(rows) > 1 {
		rows = append(rows, slices.Concat([]string{"total"}, make([]string, len(labels)-1), formatFigures(total)))
	}
	return header, rows
}

func (r Report) formatStart(row Row) string {
	switch {
	case r.groupsBy("hour"):
		return row.Start.Format("2006-01-02 15:04")
	case r.groupsBy("day"):
		return row.Start.Format(time.DateOnly)
	}
	return row.Start.Format("2006-01")
}

// formatInstance adds the start of the ID if a deleted instance had the same name.
func (r Report) formatInstance(row Row) string {
	text := cmp.Or(row.Name, row.Instance)
	if row.Slot != nil {
		text += "/" + strconv.Itoa(*row.Slot)
	}
	if row.Name != "" && slices.ContainsFunc(r.Rows, func(o Row) bool { return o.Name == row.Name && o.Owner == row.Owner && o.Instance != row.Instance }) {
		text += " (" + row.Instance[:8] + ")"
	}
	return text
}

func formatFigures(r Row) []string {
	measured := func(isZero bool, text string) string {
		if isZero && r.Source != receipt.Measured {
			return ""
		}
		return text
	}
	bytes := func(n uint64) string { return measured(n == 0, phrase.Bytes(n)) }
	byteHours := func(byteSeconds float64) string { return phrase.Bytes(uint64(min(byteSeconds/3600, 1<<63))) + "·h" }
	return []string{
		formatSeconds(r.RunningSeconds), formatSeconds(r.ReadySeconds),
		measured(r.CPUSeconds == 0, formatSeconds(r.CPUSeconds)), measured(r.MemoryByteSeconds == 0, byteHours(r.MemoryByteSeconds)),
		byteHours(r.DiskByteSeconds + r.StandbyByteSeconds), byteHours(r.RetainedByteSeconds),
		bytes(r.ReadBytes), bytes(r.WrittenBytes), bytes(r.ReceivedBytes), bytes(r.SentBytes), string(r.Source),
	}
}

func formatSeconds(s float64) string {
	switch {
	case s < 60:
		return fmt.Sprintf("%.0f s", s)
	case s < 3600:
		return fmt.Sprintf("%.1f min", s/60)
	}
	return fmt.Sprintf("%.1f h", s/3600)
}

// String describes the problem in one line.
func (p Problem) String() string {
	if p.Node.IsZero() {
		return p.Text
	}
	who := "node " + cmp.Or(p.NodeName, p.Node.Short())
	if !p.Owner.IsZero() {
		who += ", owner " + p.Owner.Short()
	}
	return who + ": " + p.Text
}
