package report

import (
	"bytes"
	"crypto/ed25519"
	"encoding/csv"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/receipt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testtier"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func testKey(n byte) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n}, 32)) }

var (
	network = stmt.NewNetworkID("test", stmt.Key{})
	owner   = stmt.KeyOf(testKey(9))
	start   = time.Date(2026, 1, 31, 22, 0, 0, 0, time.UTC)
)

func line(id, name string, slot uint8, source receipt.Source) receipt.Line {
	return receipt.Line{
		Instance: strings.Repeat(id, 32), Name: name, Slot: slot, Pack: "bafy", Source: source,
		RunningMillis: 3600_000, CPUMillis: 1500, MemoryKiBSeconds: 3600 << 10, SentBytes: 7,
	}
}

// chainOf has four hours with the same lines, two in January and two in February. The last one is open.
func chainOf(t testing.TB, node byte, lines ...receipt.Line) Verified {
	c := Chain{Node: stmt.KeyOf(testKey(node)), NodeName: fmt.Sprint("node", node), Owner: owner}
	var prev stmt.ID
	for i := range int64(4) {
		from := start.Unix() + 3600*i
		s, err := receipt.Sign(testKey(node), receipt.Receipt{Network: network, Owner: owner, Seq: uint64(i + 1), Prev: prev, From: from, To: from + 3600, Open: i == 3, Lines: lines})
		must(t, err)
		c.Receipts, prev = append(c.Receipts, s.Raw), s.ID
	}
	return Verified{c, receipt.Check(network, c.Node, owner, c.Receipts, start)}
}

func twoNodes(t testing.TB, q Query) Report {
	return Make(network, q, []Verified{
		chainOf(t, 1, line("a", "web", 0, receipt.Measured), line("b", "db", 0, receipt.Measured)),
		chainOf(t, 2, line("a", "web", 1, receipt.Partial)),
	}, nil)
}

func TestSumsFollowTheQuery(t *testing.T) {
	february := start.Add(2 * time.Hour)
	for want, q := range map[string]Query{
		"db 4.0 h measured; web 8.0 h partial; total 12.0 h partial":     {By: []string{"instance"}},
		"web/0 4.0 h measured; web/1 4.0 h partial; total 8.0 h partial": {Name: "web", By: []string{"replica"}},
		"node1 4.0 h measured": {Instance: strings.Repeat("b", 32), By: []string{"node"}},
		"2026-01 6.0 h partial; 2026-02 6.0 h partial; total 12.0 h partial": {By: []string{"month"}},
		"2026-01-31 6.0 h partial": {Until: february, By: []string{"day"}},
		"2026-02-01 00:00 3.0 h partial; 2026-02-01 01:00 3.0 h partial; total 6.0 h partial": {Since: february, By: []string{"hour", "month"}},
	} {
		_, rows := twoNodes(t, q).Table()
		var got []string
		for _, r := range rows {
			got = append(got, r[0]+" "+r[1]+" "+r[len(r)-1])
		}
		if strings.Join(got, "; ") != want {
			t.Errorf("%+v gives %q, want %s", q, got, want)
		}
	}
	r := twoNodes(t, Query{})
	if want := (Totals{RunningSeconds: 12 * 3600, CPUSeconds: 18, MemoryByteSeconds: 12 * 3600 << 20, SentBytes: 84}); r.Total != want || !r.Complete {
		t.Errorf("the total is %+v, with %v", r.Total, r.Problems)
	}
}

func TestCSVHasTheFieldsOfJSON(t *testing.T) {
	r := twoNodes(t, Query{By: Groups})
	amounts := reflect.ValueOf(&r.Rows[0].Totals).Elem()
	for i := range amounts.NumField() { // all different
		amounts.Field(i).Set(reflect.ValueOf(i + 1).Convert(amounts.Field(i).Type()))
	}
	var text bytes.Buffer
	must(t, r.WriteCSV(&text))
	records, err := csv.NewReader(&text).ReadAll()
	must(t, err)
	var fields map[string]any
	data, err := json.Marshal(r.Rows[0])
	must(t, err)
	must(t, json.Unmarshal(data, &fields))
	if len(records) != 13 || len(records[0]) != len(fields) {
		t.Fatalf("%d records with %v, for %v", len(records), records[0], fields)
	}
	for i, name := range records[0] {
		if records[1][i] != fmt.Sprint(fields[name]) {
			t.Errorf("%s is %s in CSV and %v in JSON", name, records[1][i], fields[name])
		}
	}
}

var (
	riskyNames = []string{"1e5", "007", "12", "1-2", "2026-01-31", "1-mar", "5pm", "mar-1", "march-2026", "sept-1", "dec1", "okt-1", "true", "false", "inf", "nan",
		"=1+1", "+1", "-1", "@SUM(A1)", "\t=1", `=HYPERLINK("x";"y")`}
	plainNames = []string{"web", "web-1", "node1", "market-1", "may", "e5", "a1", "truely"}
)

func TestOnlyRiskyNamesGetAnApostrophe(t *testing.T) {
	for _, name := range slices.Concat(riskyNames, plainNames) {
		if got := keepAsText(name); (got == "'"+name) != slices.Contains(riskyNames, name) || strings.TrimPrefix(got, "'") != name {
			t.Errorf("%q becomes %q", name, got)
		}
	}
}

func TestNamesStayTextInARealSpreadsheet(t *testing.T) {
	testtier.NeedAll(t)
	if _, err := exec.LookPath("ssconvert"); err != nil {
		t.Skip("make test-all installs gnumeric, and runs this test")
	}
	r := Report{By: []string{"node", "instance"}}
	for _, name := range slices.Concat(riskyNames, plainNames) {
		r.Rows = append(r.Rows, Row{Node: owner, NodeName: name, Instance: strings.Repeat("a", 32), Name: name, Source: receipt.Measured, RunningSeconds: 1.5})
	}
	dir := t.TempDir()
	var text bytes.Buffer
	must(t, r.WriteCSV(&text))
	// count returns how many cells of the columns are texts, and how many are numbers.
	count := func(csv []byte, columns string) (texts, numbers int) {
		must(t, os.WriteFile(filepath.Join(dir, "usage.csv"), csv, 0o600))
		convert := exec.Command("ssconvert", "--export-type=Gnumeric_XmlIO:sax:0", "usage.csv", "fd://1")
		convert.Dir, convert.Env = dir, []string{"HOME=" + dir, "LC_ALL=C.UTF-8"}
		sheet, err := convert.Output()
		must(t, err)
		cells := func(valueType string) int {
			return len(regexp.MustCompile(`<gnm:Cell Row="[1-9]\d*" Col="[`+columns+`]" ValueType="`+valueType+`"`).FindAll(sheet, -1))
		}
		return cells("60"), cells("40")
	}
	if texts, _ := count(text.Bytes(), "0123"); texts != 4*len(r.Rows) {
		t.Errorf("only %d of %d keys and names are texts", texts, 4*len(r.Rows))
	}
	if _, numbers := count(text.Bytes(), "5"); numbers != len(r.Rows) {
		t.Errorf("only %d of %d amounts are numbers", numbers, len(r.Rows))
	}
	texts, _ := count(bytes.ReplaceAll(text.Bytes(), []byte("'"), nil), "3")
	t.Logf("without apostrophes, %d of %d names stay text", texts, len(r.Rows))
	if texts == len(r.Rows) {
		t.Error("this spreadsheet converts no name, so the test shows nothing")
	}
}

func recheck(t testing.TB, r Report) Report {
	data, err := json.Marshal(r)
	must(t, err)
	e, err := Recheck(data)
	must(t, err)
	return Make(e.Network, e.Query, e.Chains, e.Problems)
}

func TestAnExportVerifiesUnlessItWasEdited(t *testing.T) {
	export := func() Report { return twoNodes(t, Query{Since: start, By: Groups}) }
	if again := recheck(t, export()); !reflect.DeepEqual(again, export()) {
		t.Errorf("an export verifies as\n%+v", again)
	}
	for name, edit := range map[string]func(*Report){
		"the total":          func(r *Report) { r.Total.CPUSeconds++ },
		"a row":              func(r *Report) { r.Rows[1].SentBytes++ },
		"the period":         func(r *Report) { r.Since = start.Add(time.Hour) },
		"a receipt":          func(r *Report) { r.Chains[0].Receipts[1][20]++ },
		"no first receipt":   func(r *Report) { r.Chains[0].Receipts = r.Chains[0].Receipts[1:] },
		"no last receipt":    func(r *Report) { r.Chains[0].Receipts = r.Chains[0].Receipts[:3] },
		"a chain less":       func(r *Report) { r.Chains = r.Chains[1:] },
		"a chain twice":      func(r *Report) { r.Chains = append(r.Chains, r.Chains[0]) },
		"another node's key": func(r *Report) { r.Chains[0].Node = owner },
		"an absent node":     func(r *Report) { r.Problems = []Problem{{Code: Unreachable, Text: "\x1b[2J"}} },
	} {
		r := export()
		edit(&r)
		if again := recheck(t, r); again.Complete || strings.Contains(fmt.Sprint(again.Problems), "\x1b") {
			t.Errorf("%s: the problems are %q", name, again.Problems)
		}
	}
}

func TestBoundsAreFullHours(t *testing.T) {
	now := time.Date(2026, 3, 10, 12, 34, 0, 0, time.UTC)
	for text, want := range map[string]string{
		"2026-01-31": "01-31 00:00", "2026-01-31T12:00:00+02:00": "01-31 10:00", "90m": "03-10 11:00", "7d": "03-03 12:00", "0": "03-10 12:00",
		"2026-01-31T12:30:00Z": "", "2026-02-30": "", "-1h": "", "d": "", "99999999d": "", "yesterday": "",
	} {
		if got, err := ParseBound(text, now); (err != nil) != (want == "") || err == nil && got.Format("01-02 15:04") != want {
			t.Errorf("%s is %v, %v", text, got, err)
		}
	}
}

func FuzzRecheck(f *testing.F) {
	data, err := json.Marshal(Make(network, Query{By: []string{"replica", "node"}}, []Verified{chainOf(f, 1, line("a", "web", 0, receipt.Fake))}, nil))
	must(f, err)
	f.Add(data)
	f.Fuzz(func(t *testing.T, data []byte) {
		e, err := Recheck(data)
		if err != nil {
			return
		}
		r := Make(e.Network, e.Query, e.Chains, e.Problems)
		var text bytes.Buffer
		must(t, r.WriteCSV(&text))
		_, rows := r.Table()
		fmt.Fprint(&text, r.Title(), rows, r.Problems)
		if strings.ContainsAny(text.String(), "\x1b\r\x07") {
			t.Fatalf("the output has control characters: %q", &text)
		}
	})
}

func TestATotalIsFakeOnlyIfEveryRowIs(t *testing.T) {
	for other, want := range map[receipt.Source]string{receipt.Fake: "fake", receipt.Partial: "mixed", receipt.Measured: "mixed"} {
		r := twoNodes(t, Query{By: []string{"instance"}})
		r.Rows[0].Source, r.Rows[1].Source = receipt.Fake, other
		if header, rows := r.Table(); rows[2][len(header)-1] != want {
			t.Errorf("with a row that is %s, the total is %v", other, rows[2])
		}
	}
}
