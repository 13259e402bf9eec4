package report

import (
	"encoding/csv"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"
)

type column struct {
	name   string
	groups []string // the column appears if the query has one of them; nil: always
	cell   func(Row) string
}

func decimal(x float64) string { return strconv.FormatFloat(x, 'f', -1, 64) }
func integer(n uint64) string  { return strconv.FormatUint(n, 10) }

// columns have the names of the fields in JSON. Keys, IDs and CIDs cannot look like anything but text.
var columns = []column{
	{"start", []string{"hour", "day", "month"}, func(r Row) string { return r.Start.Format(time.RFC3339) }},
	{"owner", []string{"owner"}, func(r Row) string { return r.Owner.String() }},
	{"node", []string{"node"}, func(r Row) string { return r.Node.String() }},
	{"node_name", []string{"node"}, func(r Row) string { return keepAsText(r.NodeName) }},
	{"instance", []string{"instance", "replica"}, func(r Row) string { return r.Instance }},
	{"name", []string{"instance", "replica"}, func(r Row) string { return keepAsText(r.Name) }},
	{"slot", []string{"replica"}, func(r Row) string { return strconv.Itoa(*r.Slot) }},
	{"pack", []string{"pack"}, func(r Row) string { return r.Pack }},
	{"source", nil, func(r Row) string { return string(r.Source) }},
	{"running_seconds", nil, func(r Row) string { return decimal(r.RunningSeconds) }},
	{"ready_seconds", nil, func(r Row) string { return decimal(r.ReadySeconds) }},
	{"cpu_seconds", nil, func(r Row) string { return decimal(r.CPUSeconds) }},
	{"reserved_cpu_seconds", nil, func(r Row) string { return decimal(r.ReservedCPUSeconds) }},
	{"memory_byte_seconds", nil, func(r Row) string { return decimal(r.MemoryByteSeconds) }},
	{"reserved_memory_byte_seconds", nil, func(r Row) string { return decimal(r.ReservedMemoryByteSeconds) }},
	{"disk_byte_seconds", nil, func(r Row) string { return decimal(r.DiskByteSeconds) }},
	{"reserved_disk_byte_seconds", nil, func(r Row) string { return decimal(r.ReservedDiskByteSeconds) }},
	{"standby_byte_seconds", nil, func(r Row) string { return decimal(r.StandbyByteSeconds) }},
	{"retained_byte_seconds", nil, func(r Row) string { return decimal(r.RetainedByteSeconds) }},
	{"read_bytes", nil, func(r Row) string { return integer(r.ReadBytes) }},
	{"written_bytes", nil, func(r Row) string { return integer(r.WrittenBytes) }},
	{"received_bytes", nil, func(r Row) string { return integer(r.ReceivedBytes) }},
	{"sent_bytes", nil, func(r Row) string { return integer(r.SentBytes) }},
}

// WriteCSV writes a header and the rows. It writes no total, so that a column can be summed.
func (r Report) WriteCSV(w io.Writer) error {
	records := make([][]string, 1+len(r.Rows))
	for _, c := range columns {
		if c.groups != nil && !r.groupsBy(c.groups...) {
			continue
		}
		records[0] = append(records[0], c.name)
		for i, row := range r.Rows {
			records[i+1] = append(records[i+1], c.cell(row))
		}
	}
	return csv.NewWriter(w).WriteAll(records)
}

// calendarWords are the months and the English days of the week. A spreadsheet reads the months in its
// user's language, so the list has English, German, French, Spanish, Italian, Portuguese and Dutch ones.
var calendarWords = strings.Fields(`january february march april may june july august september october november december
	monday tuesday wednesday thursday friday saturday sunday januar februar mrz mai juni juli oktober dezember
	janvier fevrier mars avril juin juillet aout septembre octobre novembre decembre
	enero febrero marzo abril mayo junio julio agosto septiembre octubre noviembre diciembre
	gennaio febbraio aprile maggio giugno luglio settembre ottobre dicembre
	janeiro fevereiro marco maio junho julho setembro outubro novembro dezembro januari februari maart mrt mei augustus`)

// valueWords become truth values or numbers, in the same languages.
var valueWords = strings.Fields("true false inf infinity nan wahr falsch vrai faux verdadero falso vero verdadeiro waar onwaar")

// keepAsText puts an apostrophe before a name that a spreadsheet could read as a formula, a number, a
// date or a truth value. Quotes would not prevent that.
func keepAsText(name string) string {
	lower := strings.ToLower(name)
	rest := strings.TrimLeft(lower, "abcdefghijklmnopqrstuvwxyz")
	word := lower[:len(lower)-len(rest)]
	isDate := len(word) >= 3 && strings.ContainsAny(rest, "0123456789") &&
		slices.ContainsFunc(calendarWords, func(w string) bool { return strings.HasPrefix(w, word) })
	if name != "" && word == "" || isDate || slices.Contains(valueWords, lower) {
		return "'" + name
	}
	return name
}
