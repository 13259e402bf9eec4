package main

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// atEachCut runs a command repeatedly, with the network cut from its first step on, then from its
// second, and so on. No clean-up reaches the node, so this also covers a kill -9 of form.
func atEachCut(t *testing.T, command string, prepare, check func(*dataHome)) {
	testtier.NeedSlow(t)
	var shm unix.Statfs_t
	if unix.Statfs("/dev/shm", &shm) == nil && shm.Bavail*uint64(shm.Bsize) > 32<<20 {
		t.Setenv("TMPDIR", "/dev/shm") // thousands of syncs cost nothing there
	}
	for n, reached := 1, true; reached; n++ {
		reached = false
		t.Run(fmt.Sprint(command, "/", n), func(t *testing.T) {
			h := newDataHome(t)
			t.Chdir(h.dir)
			h.insert(5)
			prepare(h)
			h.cut(n)
			code, _, talk := h.form(strings.Fields(command)...)
			t.Log(talk)
			if reached = h.cut(0) >= n; reached == (code == api.ExitOK) || !reached && n < 3 {
				t.Fatalf("network cut = %v, exit %d; want at least two cuts, and a failure exactly when the network is cut", reached, code)
			}
			if code == api.ExitNotFound {
				t.Error("form took a network failure to mean that something does not exist")
			}
			if strings.Contains(talk, "error: EOF") {
				t.Error("form printed a bare EOF error that does not say what ended")
			}
			check(h)
		})
	}
}

// checkCreates checks a command that creates an instance. Its app must never run without its rows.
func checkCreates(command, name string) func(*dataHome) {
	return func(h *dataHome) {
		unfinished := func() bool {
			order := h.named(name).Restores[0].ID
			return h.named(name).ID == "" || h.lacksData(vmspec.VM{Restore: order})
		}
		if unfinished() {
			h.succeeds(strings.Fields(command)...)
		}
		h.hasRows(name, 5)
		if unfinished() {
			h.t.Errorf("%s still waits for its volumes", name)
		}
	}
}

func TestCommandsSurviveACutAtEachStep(t *testing.T) {
	saved := func(h *dataHome) {
		h.succeeds("backup", "web", "-o", "file")
		h.succeeds("checkpoint", "create", "web", "five")
		h.insert(7)
	}
	atEachCut(t, "backup web -o file", saved, func(h *dataHome) {
		h.hasRows("web", 7)
		h.succeeds("restore", "file", "--name", "copy")
		h.hasRows("copy", 5, 7) // either the old file or the new one
	})
	for _, command := range []string{"restore file -y", "checkpoint restore web five -y"} {
		atEachCut(t, command, saved, func(h *dataHome) {
			h.hasRows("web", 5, 7)
			h.succeeds(strings.Fields(command)...)
			h.hasRows("web", 5)
			list, err := h.vms.Checkpoints(appspec.VMID(h.named("web").ID, 0))
			must(h.t, err)
			for _, c := range list {
				if strings.HasPrefix(c.Name, "before-") {
					h.succeeds("checkpoint", "restore", "web", c.Name, "-y")
					break
				}
			}
			h.hasRows("web", 7)
		})
	}
	atEachCut(t, "clone web copy", func(*dataHome) {}, checkCreates("clone web copy", "copy"))
	atEachCut(t, "restore --deleted web", func(h *dataHome) {
		h.daemon.left = []api.LeftVolumes{{ID: appspec.VMID(h.named("web").ID, 0), Name: "web", Pack: h.pack}}
		h.succeeds("rm", "web", "-y")
	}, checkCreates("restore --deleted web", "web"))
}

func TestBackupAndRestoreMentionSecrets(t *testing.T) {
	h := newDataHome(t)
	t.Chdir(h.dir)
	if talk := h.wantMessage("backup web -o file", api.ExitOK, "file: the pack and the volumes ("); strings.Contains(talk, "secret") {
		t.Errorf("without secrets: %s", talk)
	}
	h.formWithStdin(hunter, "secret", "set", "web", "DB")
	h.wantMessage("backup web -o file", api.ExitOK, "file contains the secrets of web, which only your key can read: DB")
	if _, shown, _ := h.form("restore", "--check", "--json", "file"); !strings.Contains(shown, `"DB"`) || strings.Contains(shown, `"value"`) {
		t.Errorf("restore --check --json should name the secret without its value: %s", shown)
	}
	h.wantMessage("backup web -o file --no-secrets", api.ExitOK, "file omits the secrets of web: DB;")
	if talk := h.wantMessage("restore file --name copy", api.ExitOK, "held until these secrets are set: DB", "form secret set copy DB"); strings.Contains(talk, "previous volumes") {
		t.Errorf("a new instance has no previous volumes: %s", talk)
	}
	if talk := h.wantMessage("restore file", api.ExitOK, ""); strings.Contains(talk, "secrets") {
		t.Errorf("restoring into an existing instance warned about missing secrets: %s", talk)
	}
}

// The node that has the volumes is dead while a secret is set, so it cannot read that secret.
func TestRestoreAfterANodeIsLost(t *testing.T) {
	h := newDataHome(t)
	t.Chdir(h.dir)
	h.insert(5)
	h.succeeds("backup", "web", "-o", "file")
	h.insert(7)
	web, node := h.named("web"), stmt.KeyOf(testKey(9))
	h.daemon.dead = node
	h.formWithStdin(hunter, "secret", "set", "web", "DB") // for no node

	h.daemon.dead = stmt.Key{}
	waiting := []crdt.Claim{{Instance: web.ID, Owner: web.Owner, Phase: crdt.ClaimClaimed, Reason: crdt.AwaitsSecrets, Pack: web.Pack}}
	must(t, h.daemon.SetClaims(t.Context(), waiting)) // until the next statement arrives
	h.wantMessage("restore file --timeout 1m", api.ExitOK, "re-encrypted 1 secret of web for 1 node")
	h.hasRows("web", 5)
}

func TestRestoreTakesAnyReferenceToAReplica(t *testing.T) {
	h := newDataHome(t)
	t.Chdir(h.dir)
	h.insert(5)
	h.succeeds("backup", "web", "-o", "file")
	for _, name := range []string{"web/0", "WEB", h.named("web").ID + "/0"} {
		h.insert(7)
		h.succeeds("restore", "file", "--name", name)
		h.hasRows("web", 5)
	}
	h.wantMessage("restore file --name web/1", api.ExitNotFound, "web has no replica 1")
	h.wantMessage("restore file --name web_2", api.ExitUsage, `"web_2" is not a valid instance name`)
}

func TestBackupNamesItsFile(t *testing.T) {
	h := newDataHome(t)
	t.Chdir(h.dir)
	code, screen := h.formAtTerminal("", "backup", "web")
	files, err := filepath.Glob("web-2*.backup")
	if err != nil || code != api.ExitOK || len(files) != 1 || !strings.Contains(screen, files[0]) {
		t.Fatalf("exit %d, files %v, %v: %s", code, files, err, screen)
	}
	h.wantOutput("restore --check "+files[0], ".backup is intact")
}

// The base is usually far larger than the volumes, whose size the note shows.
func TestBackupMentionsItsBase(t *testing.T) {
	h := newDataHome(t)
	t.Chdir(h.dir)
	h.wantMessage("backup web -o file", api.ExitOK, "also contains the pack's base")
	if talk := h.wantMessage("backup web -o file --no-base", api.ExitOK, "the pack and the volumes"); strings.Contains(talk, "base") {
		t.Errorf("with --no-base: %s", talk)
	}
}

func TestEraseOfSettingsAlonePrintsAnEmptyList(t *testing.T) {
	testtier.NeedSlow(t) // form gives the nodes five seconds to report volumes
	h := newDataHome(t)
	h.succeeds("rm", "web", "-y")
	h.wantOutput("disk erase web --json", "[]")
}

func TestScaleChangesTheSizeAndKeepsTheData(t *testing.T) {
	h := newDataHome(t)
	h.insert(5)
	h.wantMessage("scale web 0 --memory 1G", api.ExitUsage, "form stop web")
	h.succeeds("scale", "web", "--memory", "1G")
	h.wantOutput("inspect web --json", `"memory_bytes": 1073741824`)
	h.hasRows("web", 5)
	h.wantMessage("scale web 2 --memory 2G", api.ExitFailed, "web has data", "--separate-data")
	h.succeeds("scale", "web", "2", "--memory", "2G", "--separate-data")
	h.wantOutput("inspect web --json", `"memory_bytes": 2147483648`)
	h.wantOutput("inspect web --json", `"replicas": 2`)
	h.wantMessage("scale 2 --memory 1G", api.ExitUsage, "an INSTANCE")
	h.succeeds("stop", "web")
	h.wantMessage("scale web --memory 1G --wait", api.ExitOK, "web is stopped, so there is nothing to wait for")
	h.wantOutput("inspect web --json", `"memory_bytes": 1073741824`)
}

func TestScaleTriesNoUndoneReleaseAgain(t *testing.T) {
	h := newComposeHome(t)
	h.setServices("web: {image: app:1}")
	h.expect("up -d", 0, "web created")
	h.setServices("web: {image: app:2}")
	h.expect("up -d", 0, "web updated")
	failed, claims := h.service("web"), h.daemon.claims
	h.daemon.claims = func(s appspec.Spec) []crdt.Claim {
		list := claims(s)
		list[0].Release = crdt.ReleaseState{Trial: s.Fallback.From, Undone: "it exits"}
		return list
	}
	h.expect("scale shop-web --memory 1G", api.ExitFailed, "", "first run: form rollback shop-web")
	if now := h.service("web"); now.Generation != failed.Generation {
		t.Errorf("the refused command has changed the spec: %+v", now)
	}
}
