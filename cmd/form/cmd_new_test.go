package main

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
)

func TestNewServersHaveNames(t *testing.T) {
	h := newHome(t)
	h.addInstance(appspec.Spec{Name: "server", Replicas: 1})
	a, _, _ := h.app()
	for name, want := range map[string]string{"": "server-2", "build": "build"} {
		if got, err := a.freeName(t.Context(), name); err != nil || got != want {
			t.Errorf("%q becomes %q, %v", name, got, err)
		}
	}
	for name, want := range map[string]string{"server": "instance server already exists", "My_Server": "is not a valid instance name"} {
		if code, _, talk := h.form("new", name); code != api.ExitUsage || !strings.Contains(talk, want) {
			t.Errorf("%s: %d %s", name, code, talk)
		}
	}
}

// The error for a bad size names the flag, because the user wrote no Formfile.
func TestNewServerErrorsNameTheFlag(t *testing.T) {
	good := serverOptions{memory: "1G", disk: "5G", home: "5G", cpus: 1, install: []string{"git", "nginx"}}
	if text, err := good.renderFormfile("web"); err != nil || !strings.Contains(text, "\nINSTALL git nginx\n") {
		t.Errorf("%q, %v", text, err)
	}
	for flag, change := range map[string]func(*serverOptions){
		"--memory":  func(o *serverOptions) { o.memory = "lots" },
		"--disk":    func(o *serverOptions) { o.disk = "0" },
		"--home":    func(o *serverOptions) { o.home = "5 /etc" },
		"--cpus":    func(o *serverOptions) { o.cpus = -1 },
		"--install": func(o *serverOptions) { o.install = []string{"git\nRUN true"} },
	} {
		o := good
		change(&o)
		if text, err := o.renderFormfile("web"); err == nil || !strings.HasPrefix(err.Error(), flag+": ") {
			t.Errorf("%s: %v\n%s", flag, err, text)
		}
	}
}
