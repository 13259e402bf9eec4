package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/imagetest"
)

// pushProgram publishes code:tag. The changed file has the tag as its content, and all others are always the same.
func (h *writingHome) pushProgram(tag, workdir, command, changed string, files ...string) {
	entries := []imagetest.Entry{imagetest.File(changed, tag), imagetest.File("version", tag)}
	for _, name := range files {
		entries = append(entries, imagetest.Program(name, "the same"))
	}
	config := v1.Config{WorkingDir: workdir, Cmd: []string{"/bin/sh", "-c", command}}
	imagetest.Must(h.registry.Push("library/code:"+tag, imagetest.Must(imagetest.Image(config, imagetest.Must(imagetest.Layer(entries...))))))
}

func TestAVolumeMustNotHideNewCode(t *testing.T) {
	for _, tt := range []struct {
		name, workdir, command, changed, others string
		covers, isRefused                       bool
	}{
		{"a named script", "/app", "python3 app.py", "app/app.py", "", true, true},
		{"a template beside it", "/app", "exec python3 ./app.py", "app/index.html", "app/app.py", true, true},
		{"a program", "", "/app/server --port 80", "app/lib.so", "app/server", true, true},
		{"after cd", "", "cd /app && node main.js", "app/main.js", "", true, true},
		{"a manifest", "/app", "npm start", "app/views/a.ejs", "app/package.json", true, true},
		{"code in the WORKDIR", "/app", "gunicorn shop.wsgi", "app/shop/wsgi.py", "", true, true},
		{"a change outside the volume", "/app", "python3 app.py", "etc/motd", "app/app.py", true, false},
		{"data beside a script", "/app", "redis-server", "app/dump.rdb", "app/seed.sh", true, false},
		{"a database that a build step creates", "/app", "python3 /srv/app.py --db=/app/shop.db", "app/shop.db", "srv/app.py", false, false},
		{"seed data below the WORKDIR", "/", "/srv/server /app", "app/theme.js", "srv/server", false, false},
		{"a home folder", "/app", "jupyter lab", "app/.jupyter/config.py", "", false, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := newWritingHome(t)
			for _, tag := range []string{"1", "2"} {
				h.pushProgram(tag, tt.workdir, tt.command, tt.changed, strings.Fields(tt.others)...)
			}
			if talk := h.shipWeb("code:1 --volume /app", api.ExitOK); strings.Contains(talk, "covers its code") != tt.covers {
				t.Errorf("the first ship says:\n%s", talk)
			}
			if tt.isRefused {
				h.wantRefusal("ship code:2 --name shop-web", "its earlier code", "/"+tt.changed, "--keep-disk")
				h.wantRefusal("ship code:2 --name shop-web --new-disk", "its earlier code")
				h.shipWeb("code:2 --keep-disk", api.ExitOK, "goes on with the code in its volume")
			}
			if talk := h.shipWeb("code:2 --memory 1G", api.ExitOK); strings.Contains(talk, "warning") {
				t.Errorf("an ordinary update says:\n%s", talk)
			}
		})
	}
}

func TestUpRefusesCodeBehindAVolumeButNotBehindALocalFolder(t *testing.T) {
	h := newWritingHome(t)
	h.pushProgram("1", "/app", "python3 app.py", "app/app.py")
	h.pushProgram("2", "/app", "python3 app.py", "app/app.py")
	h.pushProgram("3", "/app", "python3 /srv/app.py", "srv/app.py")
	must(t, os.Mkdir("src", 0o755))
	writeProjectFile(t, "src/app.py", "local")
	const dev, web = "dev: {image: code:%d, volumes: [./src:/app]}", "web: {image: code:%d, volumes: [vv:/app]}"
	h.setServices(fmt.Sprintf(dev, 1), fmt.Sprintf(web, 1))
	if talk := h.wantMessage("up -d", api.ExitOK, "of shop-web covers its code"); strings.Contains(talk, "of shop-dev covers") {
		t.Errorf("a local folder gets the warning too:\n%s", talk)
	}
	data := h.findData("web", "/app")
	h.setServices(fmt.Sprintf(dev, 2), fmt.Sprintf(web, 2))
	h.wantRefusal("up --dry-run", "shop-web would go on running its earlier code")
	h.wantRefusal("up -d", "shop-web would go on running its earlier code", "into a folder outside /app")
	h.setServices(fmt.Sprintf(dev, 2), fmt.Sprintf(web, 3))
	h.expect("up -d", 0, "dev updated, web updated")
	h.expectData("web", "/app", data)
}

// undoNextRelease makes the node undo the release that follows the present one of shop-web.
func (h *writingHome) undoNextRelease(isConflict bool) {
	from, claims := h.service("web").Generation+1, h.daemon.claims
	isUndone := func(s appspec.Spec) bool { return s.HasFallback() && s.Fallback.From == from }
	h.daemon.code = codes.Undone
	h.daemon.claims = func(s appspec.Spec) []crdt.Claim {
		list := claims(s)
		previous, _ := s.Previous()
		if isUndone(s) {
			list[0].Pack, list[0].SpecGeneration = previous.Pack, previous.Generation
			list[0].Release = crdt.ReleaseState{Trial: from, Undone: "any text", Conflict: isConflict}
		}
		return list
	}
	h.daemon.status = func(_ *crdt.View, s appspec.Spec) (string, string) {
		if isUndone(s) {
			return api.StatusFailure, "any text"
		}
		return api.StatusSuccess, ""
	}
}

func TestAConflictThatTheNewGuestFindsHasOnlyItsOwnHints(t *testing.T) {
	const first, second = "ship app:1 --name shop-web", "ship app:2 --name shop-web"
	for name, commands := range map[string][]string{
		"ship":     {first, second + " --wait"},
		"update":   {first, "update shop-web app:2 --wait"},
		"up":       {"up -d", "up -d"},
		"rollback": {first, second, "rollback shop-web --wait"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newWritingHome(t)
			h.setServices("web: {image: app:1}")
			last := len(commands) - 1
			var packs []string
			for _, command := range commands[:last] {
				h.wantMessage(command, api.ExitOK)
				packs = append(packs, h.service("web").Pack)
			}
			h.setServices("web: {image: app:2}")
			h.writeData("web")
			h.undoNextRelease(true)
			talk := h.wantMessage(commands[last], api.ExitFailed, "the previous release serves")
			for _, other := range []string{"--ready-within", "--no-rollback", "form logs", "failed release wrote"} {
				if strings.Contains(talk, other) {
					t.Errorf("the error names %q:\n%s", other, talk)
				}
			}
			hint := regexp.MustCompile(`: form (.* --keep-disk)\n`).FindStringSubmatch(talk)
			if hint == nil {
				t.Fatalf("no command has --keep-disk:\n%s", talk)
			}
			refused := h.service("web")
			if name == "rollback" { // form has given it up
				refused.Pack, refused.Fallback = packs[0], appspec.Fallback{}
			}
			h.wantMessage(hint[1], api.ExitOK)
			if s := h.service("web"); s.Pack != refused.Pack || !s.Fallback.AllowsConflicts || s.Fallback.From == refused.Fallback.From {
				t.Errorf("form %s leads to %+v", hint[1], s)
			}
		})
	}
}

// crashAlways lets every release crash from now on. readyAt is when the VM was ready, or 0 if it never was.
func (h *writingHome) crashAlways(readyAt int64) {
	claims := h.daemon.claims
	h.daemon.word = api.StatusFailure
	h.daemon.claims = func(s appspec.Spec) []crdt.Claim {
		list := claims(s)
		list[0].Phase, list[0].Ready, list[0].ReadyAt, list[0].Release.CrashLoop = crdt.ClaimUnhealthy, false, readyAt, true
		return list
	}
}

func TestAFailedRollbackFromAReleaseThatNeverServedNamesTheData(t *testing.T) {
	h := newWritingHome(t)
	h.shipWeb("app:1", api.ExitOK)
	h.shipWeb("app:2", api.ExitOK)
	h.writeData("web")
	h.crashAlways(0)
	if talk := h.wantMessage("rollback shop-web --wait", api.ExitFailed, "form rollback shop-web --volumes"); strings.Contains(talk, "--release 2") {
		t.Errorf("the error leads to the release that never served:\n%s", talk)
	}
}

func TestAFailedRollbackNamesItsReleases(t *testing.T) {
	const withData = "form rollback shop-web --release 1 --volumes"
	for _, isUndone := range []bool{true, false} {
		t.Run(fmt.Sprint("undone: ", isUndone), func(t *testing.T) {
			h := newWritingHome(t)
			h.shipWeb("app:1", api.ExitOK)
			h.shipWeb("app:2", api.ExitOK)
			h.writeData("web")
			second, wants := h.service("web"), []string{withData, "the previous release serves", "gives up its latest release"}
			if isUndone {
				h.undoNextRelease(false)
			} else { // release 2 no longer serves, so the nodes have nothing to return to
				h.crashAlways(2)
				wants = []string{withData, "with the present data: form rollback shop-web --release 2\n"}
			}
			h.wantMessage("rollback shop-web --wait", api.ExitFailed, wants...)
			if isUndone {
				if s := h.service("web"); s.Pack != second.Pack {
					t.Errorf("the next ship would build on %+v", s)
				}
				h.wantMessage("rollback shop-web", api.ExitOK, "returns to release 1")
			} else {
				h.wantRefusal("rollback shop-web --volumes", withData, "--release 2 --volumes")
			}
			h.wantMessage("rollback shop-web --release 2", api.ExitOK)
			if h.service("web").Pack != second.Pack {
				t.Errorf("the way forward leads to %+v", h.service("web"))
			}
		})
	}
}

// interrupter is a standard error whose reader presses Ctrl-C at a text.
type interrupter struct {
	bytes.Buffer
	at     string
	cancel context.CancelFunc
}

func (w *interrupter) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte(w.at)) {
		w.cancel()
	}
	return w.Buffer.Write(b)
}

func TestAnInterruptTellsThatTheSignedChangeGoesOn(t *testing.T) {
	for _, tt := range []struct{ command, at, undo string }{
		{"ship app:2 --name shop-web", "shipped:", "form rollback shop-web"},
		{"ship app:2 --name shop-new", "shipped:", "form rm shop-new"},
		{"scale shop-web 2", "PENDING", "form scale shop-web 1"},
		{"restart shop-web", "PENDING", ""},
		{"up -d", "PENDING", "form rollback shop-web"},
	} {
		t.Run(tt.command, func(t *testing.T) {
			h := newWritingHome(t)
			h.setServices("web: {image: app:1}")
			if tt.command == "up -d" {
				h.wantMessage("up -d", api.ExitOK)
			} else {
				h.shipWeb("app:1", api.ExitOK)
			}
			h.setServices("web: {image: app:2}")
			h.daemon.word = api.StatusPending
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			talk := &interrupter{at: tt.at, cancel: cancel}
			code := runUntilInterrupted(ctx, strings.Fields(tt.command+" --timeout 1m"), strings.NewReader(""), new(bytes.Buffer), talk)
			_, undo, _ := strings.Cut(talk.String(), "hint: to undo it: ")
			if code != api.ExitFailed || !strings.Contains(talk.String(), "is signed") || !strings.Contains(talk.String(), "form wait shop-") || strings.TrimSpace(undo) != tt.undo {
				t.Errorf("exit %d:\n%s", code, talk)
			}
		})
	}
}
