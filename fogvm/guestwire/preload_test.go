package guestwire

import (
	"slices"
	"testing"
)

func TestPreloadFindsTheProgramOfAShellCommand(t *testing.T) {
	p := PreloadFor(Config{Workdir: "/app", Entrypoint: []string{"/bin/sh", "-c", "exec ./server --port 80"}}, 512<<20)
	if !slices.Contains(p.Programs, "/app/server") || p.Bytes != 128<<20 {
		t.Errorf("%+v", p)
	}
}
