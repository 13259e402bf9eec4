package hosting

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestParseVoters(t *testing.T) {
	t.Parallel()
	a, b, c := stmt.Key{1}.String(), stmt.Key{2}.String(), stmt.Key{3}.String()
	for text, want := range map[string]string{
		"auto": "3 []", "1": "1 []", "9": "9 []", a: "3 [" + a + "]", a + "," + b + "," + c: fmt.Sprintf("3 [%s %s %s]", a, b, c),
		"web1": "3 [web1]", "0": "", "2": "", "11": "", "-1": "", "": "", a + "," + b: "", a + "," + a + "," + b: "", a + ",": "",
		strings.Repeat(a+",", 10) + a: "",
	} {
		w, err := ParseVoters(text)
		if got := fmt.Sprint(w.Count, w.Nodes); (err == nil) != (want != "") || err == nil && got != want {
			t.Errorf("%q: %s, %v; want %q", text, got, err, want)
		}
	}
}

// The voters are alive, odd in number, and the same for every caller. Other names get other voters.
func TestPickVoters(t *testing.T) {
	t.Parallel()
	var nodes []api.Node
	for i := range byte(8) {
		nodes = append(nodes, api.Node{Key: stmt.Key{i + 1}, CPUs: 4, Memory: 8 << 30, Disk: 100 << 30, Live: "alive"})
	}
	nodes[2].Live, nodes[3].Draining = "dead", true
	nodes[4].Labels = map[string]string{nodelabel.Writes: nodelabel.WritesNothing}
	for _, tc := range []struct{ nodes, n, want int }{{8, 3, 3}, {8, 9, 5}, {2, 3, 1}, {1, 3, 1}, {8, 1, 1}} {
		got, err := pickVoters(nodes[:tc.nodes], Voters{Count: tc.n}, "web")
		if err != nil || len(got) != tc.want {
			t.Errorf("%d of %d nodes: %v, %v", tc.n, tc.nodes, got, err)
		}
		if slices.Contains(got, nodes[2].Key) || slices.Contains(got, nodes[3].Key) || slices.Contains(got, nodes[4].Key) {
			t.Errorf("pickVoters chose a node that is dead, is leaving, or cannot write: %v", got)
		}
	}
	used := map[stmt.Key]bool{}
	for i := range 20 {
		got, err := pickVoters(nodes, Voters{Count: 1}, fmt.Sprint("app", i))
		must(t, err)
		used[got[0]] = true
	}
	if len(used) < 3 {
		t.Errorf("20 instance names used only the voters %v, want at least 3", used)
	}
	var racks []api.Node
	for i := range byte(6) {
		racks = append(racks, api.Node{Key: stmt.Key{i + 1}, CPUs: 4, Memory: 8 << 30, Disk: 100 << 30, Live: "alive",
			Labels: map[string]string{place.DomainLabel: fmt.Sprint("rack", max(i, 3))}})
	}
	for i := range 20 {
		got, err := pickVoters(racks, Voters{Count: 3}, fmt.Sprint("app", i))
		if err != nil || len(got) != 3 || !slices.Contains(got, racks[4].Key) || !slices.Contains(got, racks[5].Key) {
			t.Errorf("voters %v, %v; want one from each of the three racks", got, err)
		}
	}
	if _, err := pickVoters(nil, Voters{Count: 3}, "web"); err == nil {
		t.Error("pickVoters without nodes returned no error")
	}
	var said *usererr.Error
	if _, err := pickVoters(nodes, Voters{Nodes: []string{stmt.Key{77}.String()}}, "web"); !errors.As(err, &said) || said.Code != api.ExitNotFound {
		t.Errorf("pickVoters with an unknown node: %v, want not found", err)
	}
}
