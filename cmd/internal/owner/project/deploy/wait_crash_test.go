package deploy

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/codes"
)

func TestACrashLoopIsToldOnce(t *testing.T) {
	told := toldCrashes{}
	for n, step := range []struct {
		code     codes.Code
		repeated bool
	}{{codes.Checking, false}, {codes.Exited, false}, {codes.Checking, false}, {codes.Exited, true}, {codes.OutOfMemory, false}} {
		if got := told.isRepeated(api.Instance{Status: api.StatusPending, Code: step.code}); got != step.repeated {
			t.Errorf("step %d, %s: repeated is %v", n, step.code, got)
		}
	}
}
