package main

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
)

func TestCpTellsInstancesFromLocalPaths(t *testing.T) {
	for arg, want := range map[string]string{
		"web:/a:b": "web", "web/1:a": "web/1", "app@web/0:/": "app@web/0", "10.128.0.54:/a": "10.128.0.54",
		"a": "", "./web:a": "", "../1:a": "", "/tmp/1:a": "", "logs/12:00": "logs/12", "logs/at-12:00": "", "-": "", ":a": "",
	} {
		if got, _ := splitCopyArg(arg); got != want {
			t.Errorf("%s is in %q, want %q", arg, got, want)
		}
	}
	h := newHome(t)
	h.addInstance(appspec.Spec{Name: "web", Replicas: 2})
	h.wantMessage("cp a b", api.ExitUsage, "neither")
	h.wantMessage("cp web:/a db:/b", api.ExitUsage, "form cp web:/a - | form cp - db:/b")
	h.wantMessage("cp web: .", api.ExitUsage, "empty")
	h.wantMessage("cp web:/a .", api.ExitUsage, "web/0:/a")
	h.wantMessage("cp db:/a .", api.ExitNotFound)
}
