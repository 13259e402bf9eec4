package lists

import (
	"fmt"
	"strconv"
	"testing"
)

func TestListsKeepTheirOrder(t *testing.T) {
	list, isOdd := []int{3, 2, 3, 1}, func(n int) bool { return n%2 == 1 }
	if got := fmt.Sprint(Join(list, "+", strconv.Itoa), Filter(list, isOdd), Unique(list), list); got != "3+2+3+1[3 3 1] [3 2 1] [3 2 3 1]" {
		t.Error(got)
	}
	if Map([]int{}, strconv.Itoa) != nil || Filter([]int{2}, isOdd) != nil || OrEmpty([]int(nil)) == nil {
		t.Error("only OrEmpty returns an empty list that is not nil")
	}
}

func TestItemsAreCountedAndSummed(t *testing.T) {
	isOdd := func(n int) bool { return n%2 == 1 }
	list, byName := []int{3, 2, 3}, map[string]int{"a": 1, "b": 2}
	if got := fmt.Sprint(Count(list, isOdd), CountValues(byName, isOdd), Sum(list, func(n int) int { return n * n })); got != "2 1 22" {
		t.Error(got)
	}
}

func TestFalseSortsBeforeTrue(t *testing.T) {
	if got := fmt.Sprint(CompareBools(false, true), CompareBools(true, true), CompareBools(false, false), CompareBools(true, false)); got != "-1 0 0 1" {
		t.Error(got)
	}
}

func TestFindReturnsTheFirstMatch(t *testing.T) {
	for least, want := range map[int]string{2: "5 true", 6: "0 false"} {
		if got := fmt.Sprint(Find([]int{1, 5, 3}, func(n int) bool { return n >= least })); got != want {
			t.Errorf("at least %d: got %s, want %s", least, got, want)
		}
	}
}
