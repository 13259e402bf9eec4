package vmspec

import (
	"testing"
	"time"
)

func TestProgramsGetTheirOwnStopTimeoutWithinTheVMs(t *testing.T) {
	for _, c := range []struct{ vm, own, grace, shutdown int }{
		{120, 0, 60, 90}, {20, 0, 10, 15}, {360, 300, 300, 330}, {61, 1, 1, 45}, {20, 10, 10, 15}, {20, 300, 10, 15},
	} {
		spec := Spec{StopTimeout: time.Duration(c.vm) * time.Second}
		spec.VM.Guest.StopTimeout = c.own
		if grace, shutdown := spec.StopTimes(); int(grace.Seconds()) != c.grace || int(shutdown.Seconds()) != c.shutdown {
			t.Errorf("%+v: the program gets %s, and the guest %s", c, grace, shutdown)
		}
	}
}
