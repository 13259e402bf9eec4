package build

import (
	"strings"
	"testing"
)

func TestInitNeedsSystemd(t *testing.T) {
	p := newProject(t, map[string]string{"Formfile": "NAME web\nINIT systemd\n", "systemd": "#!/bin/sh\n"})
	if _, err := p.build(); err == nil || !strings.Contains(err.Error(), "INSTALL systemd-sysv") {
		t.Errorf("without systemd: %v", err)
	}
	p.write(map[string]string{"Formfile": "NAME web\nINIT systemd\nCOPY systemd /usr/lib/systemd/systemd\n"})
	if res := p.mustBuild(); res.Root.Run.Init != "systemd" {
		t.Errorf("the pack's init is %q, want systemd", res.Root.Run.Init)
	}
}

// A VM without an entrypoint runs services, if it has systemd.
func TestInitWithoutEntrypoint(t *testing.T) {
	p := newProject(t, map[string]string{"systemd": "#!/bin/sh\n"})
	for file, want := range map[string]string{
		"NAME web\n": "agent",
		"NAME web\nCOPY systemd /usr/lib/systemd/systemd\n":                    "systemd",
		"NAME web\nINIT agent\nCOPY systemd /usr/lib/systemd/systemd\n":        "agent",
		"NAME web\nENTRYPOINT /app/x\nCOPY systemd /usr/lib/systemd/systemd\n": "agent",
	} {
		p.write(map[string]string{"Formfile": file})
		if res := p.mustBuild(); res.Root.Run.Init != want {
			t.Errorf("%q: process 1 is %q, want %q", file, res.Root.Run.Init, want)
		}
	}
}
