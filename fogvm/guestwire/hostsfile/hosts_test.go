package hostsfile

import (
	"slices"
	"testing"
)

func TestAddedHostsReturnOnANewDisk(t *testing.T) {
	const edits = "10.1.2.3\tlegacy\n127.0.1.1\tbox.example box\n"
	added, invalid := AddedHosts(Complete("", "box", nil)+"# a comment\nnonsense here\n"+edits, false, "box")
	if got := Complete("", "box", added); got != Local+edits || !slices.Equal(invalid, []string{"nonsense here"}) {
		t.Errorf("%q; invalid: %q", got, invalid)
	}
}

// A commit without edits must find the hosts that its parent has.
func FuzzAddedHosts(f *testing.F) {
	f.Add("127.0.0.1 localhost app\n10.0.0.1 a b # c\nff02::1 ip6-allnodes\n")
	f.Fuzz(func(t *testing.T, text string) {
		added, _ := AddedHosts(text, false)
		if again, invalid := AddedHosts(Format(added), false); len(added) < 256 && (!slices.Equal(again, added) || len(invalid) > 0) {
			t.Errorf("%v becomes %v and %q", added, again, invalid)
		}
	})
}
