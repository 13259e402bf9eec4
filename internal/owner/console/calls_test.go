package console

import (
	"testing"

	"github.com/formthefog/formation/internal/owner/appinfo"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
)

func TestAFailedActionShowsOnlyTheReason(t *testing.T) {
	status := appinfo.StatusText(api.Instance{Status: api.StatusFailure, Reason: "replica 0 failed: { a } is unknown"})
	got := lastFrame(nil, usererr.Errorf(api.ExitFailed, "%s; nothing was restored", status)).Error.Text
	if want := "replica 0 failed: { a } is unknown; nothing was restored"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
