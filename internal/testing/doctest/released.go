package doctest

import (
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// ResolveReleased checks that a program has every command, alias, flag and shorthand that a file lists.
// The file's first lines explain its format.
func ResolveReleased(t testing.TB, file string, root *cobra.Command) {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		names, flags, _ := strings.Cut(line, ":")
		path := strings.Fields(names)
		last := len(path) - 1
		for name := range strings.SplitSeq(path[last], "|") {
			path[last] = name
			cmd, rest, err := root.Find(path[1:])
			if err != nil || len(rest) > 0 {
				t.Errorf("%s is gone", path)
				continue
			}
			for flag := range strings.FieldsSeq(flags) {
				flag, takesWord := strings.CutSuffix(flag, "=")
				long, short, _ := strings.Cut(flag, ",")
				if f := cmd.Flag(long); f == nil || short != "" && f.Shorthand != short || takesWord != (f.NoOptDefVal == "") {
					t.Errorf("%s: --%s is gone or has changed", path, flag)
				}
			}
		}
	}
}
