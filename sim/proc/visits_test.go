package proc

import (
	"io"
	"reflect"
	"testing"
	"time"
)

func TestATallyFindsLostRowsAndTheLongestWait(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	visits := []visit{
		{at(1), at(2), nil},
		{at(3), at(6), io.EOF},
		{at(7), at(10), io.EOF},
		{at(11), at(12), nil},
		{at(21), at(22), nil},
	}
	rows := []byte("11010") // a failed visit may have written its row
	for _, c := range []struct {
		from, to int64
		want     tally
	}{
		{0, 20, tally{confirmed: 2, failed: 2, longestWait: 9 * time.Second}},
		{20, 30, tally{confirmed: 1, lost: []int{4}, longestWait: time.Second}},
	} {
		if got := tallyVisits(visits, rows, at(c.from), at(c.to)); !reflect.DeepEqual(got, c.want) {
			t.Errorf("from %d s to %d s: got %+v, want %+v", c.from, c.to, got, c.want)
		}
	}
}
