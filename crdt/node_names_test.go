package crdt

import (
	"maps"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
)

// A node is shown by its name, plus the end of its key if the name is ambiguous. Invalid names are
// never shown.
func TestNodeNames(t *testing.T) {
	key := func(n byte) stmt.Key { return stmt.Key{n} }
	names := NameNodes(maps.All(map[stmt.Key]string{
		key(1): "web1", key(2): "db", key(3): "db", key(4): "", key(5): "\x1b[2J", key(6): "Web", key(7): strings.Repeat("a", 64),
	}))
	for k, want := range map[stmt.Key]string{
		key(1): "web1", key(2): "db" + key(2).Short(), key(3): "db" + key(3).Short(),
		key(4): key(4).Short(), key(5): key(5).Short(), key(6): key(6).Short(), key(7): key(7).Short(), key(9): key(9).Short(),
	} {
		if got := names.Show(k); got != want {
			t.Errorf("%s is shown as %q, want %q", k, got, want)
		}
	}
	if got := (NodeNames{}).Show(key(1)); got != key(1).Short() {
		t.Errorf("without names: %q", got)
	}
}

// A name that is not a DNS label reads as empty, and the rest of the record counts.
func TestNodeRegisterHasItsName(t *testing.T) {
	for name, want := range map[string]string{"web1": "web1", "": "", "no name": "", "\x1b[31m": ""} {
		body, err := EncodeNode(Node{Name: name, Region: "eu"}, Version{})
		if err != nil {
			t.Fatal(err)
		}
		n, _, err := decodeNode(&stmt.Statement{Body: body, Author: stmt.Key{1}})
		if err != nil || n.Name != want || n.Region != "eu" {
			t.Errorf("%q: %+v, %v", name, n, err)
		}
	}
}
