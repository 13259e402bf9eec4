package proc

import "time"

// visit is one attempt to add a row to a site. The row is confirmed if err is nil.
type visit struct {
	began, ended time.Time
	err          error
}

// tally sums up the visits of a period.
type tally struct {
	confirmed, failed int
	lost              []int         // confirmed rows that the site lacks
	longestWait       time.Duration // from the start of a visit until the next confirmation
}

// tallyVisits judges the visits that ended between two times. rows has a 1 for each row that the site has.
func tallyVisits(visits []visit, rows []byte, from, to time.Time) (t tally) {
	var waitsSince time.Time
	for row, v := range visits {
		if waitsSince.IsZero() {
			waitsSince = v.began
		}
		if !v.ended.Before(from) && v.ended.Before(to) {
			t.longestWait = max(t.longestWait, v.ended.Sub(waitsSince))
			if v.err != nil {
				t.failed++
			} else {
				t.confirmed++
				if rows[row] != '1' {
					t.lost = append(t.lost, row)
				}
			}
		}
		if v.err == nil {
			waitsSince = time.Time{}
		}
	}
	return t
}
