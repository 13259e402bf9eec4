package deploy

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

func TestAWaitingUpNamesNoWait(t *testing.T) {
	const flag = "form up -d --no-wait"
	synctest.Test(t, func(t *testing.T) {
		for waited, want := range map[time.Duration]int{time.Second: 0, time.Hour: 1} {
			said := ""
			stop := new(Plan).offerNoWait(progress.WithObserver(t.Context(), func(e progress.Event) { said += e.Text }))
			time.Sleep(waited)
			stop()
			if strings.Count(said, flag) != want {
				t.Errorf("after %s: %q", waited, said)
			}
		}
	})
	_, hints, code := client.Explain(new(Plan).explainTimeout(context.DeadlineExceeded))
	if code != api.ExitTimeout || !strings.Contains(advice.Join(hints, "\n").String(), flag) {
		t.Errorf("at a timeout: exit %d, %q", code, hints)
	}
}
