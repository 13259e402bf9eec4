package disks

import (
	"bytes"
	"slices"
	"testing"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
)

func TestOpenCheckpointNamesTheChangedBlocks(t *testing.T) {
	c := newChain(t)
	for n, words := range [][]string{{"a", "b", "c", "d"}, {"a", "B"}, {"a", "B", "\x00"}, {"A"}} {
		c.write(t, words...)
		must(t, c.s.TakeCheckpoint(t.Context(), "web-0", []string{"one", "two", "three", "later"}[n], ""))
	}
	check := func(since string, want ...int64) {
		t.Helper()
		open, err := c.s.OpenCheckpoint(t.Context(), "web-0", "three", since)
		must(t, err)
		defer func() { must(t, open.Close()) }()
		var changed []int64
		content := make([]byte, blocks.Size)
		for i, word := range []string{"a", "B", "", "d", ""} {
			if open.Volumes.MayDiffer(int64(i)) {
				changed = append(changed, int64(i))
			}
			must(t, open.Volumes.ReadBlock(int64(i), content))
			if got := string(bytes.TrimRight(content, "\x00")); got != word || word != "" && !open.Volumes.HasBlock(int64(i)) {
				t.Errorf("block %d has %q, want %q", i, got, word)
			}
		}
		if !slices.Equal(changed, want) || open.Disk != nil {
			t.Errorf("since %q, the blocks %v may differ; want %v", since, changed, want)
		}
	}
	check("two", 2)
	check("one", 1, 2)
	must(t, c.s.DropCheckpoint("web-0", "two"))
	check("one", 1, 2)
	for _, unknown := range []string{"", "two", "later"} {
		check(unknown, 0, 1, 2, 3, 4)
	}
}
