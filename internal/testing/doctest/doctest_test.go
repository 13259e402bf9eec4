package doctest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

func TestParseFindsCommands(t *testing.T) {
	page := strings.ReplaceAll("Run ~form ls~.\n<!-- test: wait -->\n~~~sh\n# on a and b\nX=1 form a \\\n 'b # c' 2>log | sudo form d  # prints: e\n"+
		"cat <<'EOF'\nform no\nEOF\n~~~\n~~~yaml\nform no\n~~~\n~~~console\n$ man form\nout  # remark\n~~~", "~", "`")
	var got string
	for _, c := range Parse("p", page) {
		got += fmt.Sprintf("%d %d %v %q %q; ", c.Line, c.Kind, c.Hosts, c.Calls("form"), c.Prints)
	}
	if want := `1 1 [] [["ls"]] ""; 2 2 [] [] ""; 5 0 [a b] [["a" "b # c"] ["d"]] "e"; 7 0 [a b] [] ""; 15 0 [] [] "out"; `; got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestResolveRejectsMistakes(t *testing.T) {
	for line, want := range map[string][2]bool{ // whether it is valid in a block, and inline
		"rm web -n 1": {true, true}, "rm": {false, true}, "rm web -n N": {false, true}, "rm web -n": {false, true},
		"rm web --all": {false, false}, "remove web": {false, false},
	} {
		for kind, valid := range want {
			root, rm := &cobra.Command{Use: "form"}, &cobra.Command{Use: "rm", Args: cobra.ExactArgs(1)}
			rm.Flags().IntP("count", "n", 0, "")
			root.AddCommand(rm)
			if err := Resolve(root, strings.Fields(line), Kind(kind)); (err == nil) != valid {
				t.Errorf("%q of kind %d: %v", line, kind, err)
			}
		}
	}
}
