package main

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

func TestTheLaterOfAFlagAndAnEditSetsTheSleep(t *testing.T) {
	h := newComposeHome(t)
	up := func(settings, want string) {
		t.Helper()
		h.upWithFences("web: ", "", "web: {image: 'app:1', x-formation: {"+settings+"}}")
		if got := h.service("web").Sleep.String(); got != want {
			t.Fatalf("with {%s}, the sleep is %s, want %s", settings, got, want)
		}
	}
	up("sleep: 10m", "10m")
	h.expect("update shop-web --sleep 9s", api.ExitUsage, "", "from 10s")
	h.expect("update shop-web --sleep 1h", api.ExitOK, "web updating")
	up("sleep: 10m", "1h")
	up("sleep: 5m", "5m")
	up("", "off")
}

func TestResetDropsTheSleepOfAFlag(t *testing.T) {
	h := newComposeHome(t)
	for _, step := range [][2]string{{"--sleep=1h", "1h"}, {"--replicas=1", "1h"}, {"--reset", "off"}} {
		if code, _, said := h.form("ship", "app:1", step[0]); code != api.ExitOK {
			t.Fatalf("%s: exit %d: %s", step[0], code, said)
		}
		if got := h.daemon.View().Instances()[0].Sleep.String(); got != step[1] {
			t.Errorf("after %s, the sleep is %s, want %s", step[0], got, step[1])
		}
	}
}
