package guestnet

import (
	"context"
	"fmt"
	"strings"
	"time"

	"golang.org/x/time/rate"

	"github.com/formthefog/formation/internal/wakeup"
)

// ReportRefusals sums up the values of Fence.OnRefusal until ctx ends, so that a guest cannot flood its host's events.
func ReportRefusals(ctx context.Context, refused <-chan string, report func(list string)) {
	const perReport, forgetAfter = 4, 10 * time.Minute
	reports, named, since := rate.NewLimiter(rate.Every(time.Minute), 10), map[string]bool{}, time.Now()
	for {
		var list []string
		more := 0
		add := func(what string) {
			if named[what] {
				return
			} else if len(list) == perReport {
				more++
				return
			}
			quoted := fmt.Sprintf("%+.90q", what)
			named[what], list = true, append(list, quoted[1:len(quoted)-1])
		}
		select {
		case <-ctx.Done():
			return
		case what := <-refused:
			if time.Since(since) > forgetAfter {
				named, since = map[string]bool{}, time.Now()
			}
			add(what)
		}
		if list == nil || reports.Wait(ctx) != nil || !wakeup.Sleep(ctx, time.Second) {
			continue
		}
		for range len(refused) {
			add(<-refused)
		}
		if more > 0 {
			list = append(list, "and more")
		}
		report(strings.Join(list, ", "))
	}
}
