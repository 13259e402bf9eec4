package main_test

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/testing/golden"
)

// beforeOperation gives every setting of web a value, saves the app, and then changes every setting.
const beforeOperation = "laptop ship web 1; laptop copies web 2; laptop password web 3; laptop hosts web 4; laptop job web 5; " +
	"laptop domain web 6; laptop schedule web 7; laptop checkpoint web 8; laptop backup web 9; " +
	"laptop hosts web 10; laptop password web 11; laptop job web 12; laptop copies web 13; laptop domain-rm web 14; " +
	"laptop domain web 15; laptop schedule web 16; laptop ship web 17; "

// firstChange and firstOfOperation are numbers of commands.
const firstChange, firstOfOperation = 10, 20

// operations are the rows of the manual's table. TestModel plays each, and so holds the swarm to the table.
var operations = []struct{ name, steps string }{
	{"`form ship` with new files", "desktop ship-files web 20"},
	{"a ship that the nodes undo", "desktop ship-broken web 20"},
	{"`form rollback`", "desktop rollback web 20"},
	{"`form rollback --volumes`", "desktop rollback-volumes web 20"},
	{"`form disk rollback`", "desktop manage-rollback web 20"},
	{"`form checkpoint restore`", "desktop checkpoint-restore web 20"},
	{"`form restore` into the same instance", "desktop restore web 20"},
	{"`form rm`, `form restore FILE`", "laptop delete web 20; desktop restore web 21"},
	{"`form rm`, `form restore --deleted`", "laptop delete web 20; desktop undelete web 21"},
	{"`form rm`, `form ship`", "laptop delete web 20; desktop ship web 21"},
	{"`form clone`, for the clone", "desktop clone twin 20"},
	{"a move or a takeover", "desktop move web 20; desktop node-dies web 21"},
}

func TestManualSaysWhatEachOperationKeeps(t *testing.T) {
	table := "| operation | files | variables | secrets | volumes | password | hosts | mode of copies | added jobs | added domains | schedule of backups |\n" +
		strings.Repeat("|---", 11) + "|\n"
	for _, o := range operations {
		w, a := newWorld(), app{}
		for _, s := range mustParse(t, beforeOperation+o.steps) {
			if !s[0].fits(w) {
				t.Fatalf("%s: TestModel would skip %v", o.name, s)
			}
			w = w.after(s[0]).withRow(s[0].n)
			a = w.apps[s[0].app]
		}
		volumes := 0
		for _, row := range []int{1, 17} { // of the two ships
			if a.rows&(1<<row) != 0 {
				volumes = row
			}
		}
		table += "| " + o.name
		for _, n := range []int{a.serves.files, a.serves.variable, a.serves.secret, volumes, a.password, a.hosts, a.copies, a.job, a.domain, a.schedule} {
			table += fmt.Sprint(" | ", describeAge(n))
		}
		table += " |\n"
	}
	const page = "../../docs/explanation/data.md"
	text, err := os.ReadFile(page)
	old := regexp.MustCompile(`(?m)^\| operation \|.*\n(\|.*\n)*`)
	if err != nil || !old.Match(text) {
		t.Fatalf("%s lacks the table of operations: %v", page, err)
	}
	golden.Check(t, page, old.ReplaceAllLiteralString(string(text), table))
}

func describeAge(n int) string {
	switch {
	case n == 0:
		return "**none**"
	case n < firstChange:
		return "**earlier**"
	case n < firstOfOperation:
		return "kept"
	}
	return "**new**"
}
