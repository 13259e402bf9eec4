//go:build e2e

package e2e

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// TestE2EMCPData runs commands in a real VM, and follows each way back to its data.
func TestE2EMCPData(t *testing.T) {
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs real guests")
	}
	f := newFleet(t, 1)
	me := f.as(f.nodes[0])
	me.setUp()
	writeMCPProject(f)
	a := startMCPAgent(t, me, me.must("mcp", "init", "--sandbox"), newestMCP)
	shell := func(script string, want ...string) mcpAnswer {
		t.Helper()
		return a.call("exec", mcpArgs{"instance": "app", "command": []string{"sh", "-c", script}}, "", want...)
	}
	expectData := func(want string) {
		t.Helper()
		a.call("status", mcpArgs{"instance": "app", "wait": true}, "", "SUCCESS")
		shell("echo $(cat /version) $(cat /note) $(cat /data/row)", `"stdout":"`+want+`\n"`)
	}
	a.call("ship", mcpArgs{"path": "v1.tar", "memory": "256M", "disk": "1G", "volumes": []string{"/data:1G"}, "wait": true}, "", "SUCCESS")

	a.call("exec", mcpArgs{"instance": "app", "command": []string{"sh", "-c", `cat; printf '\033[31mred\033]0;title\007' >&2; exit 7`}, "stdin": "in"}, "",
		`{"exit_code":7,"stderr":"red","stdout":"in"}`, "checkpoint agent-exec-")
	if long := shell(`head -c 3000000 /dev/zero | tr '\0' x; echo end`, `xend\n`); long.Cut == "" || len(long.text) > 16<<10 {
		t.Errorf("3 MB of output became %d bytes, and the result says %q", len(long.text), long.Cut)
	}
	a.call("exec", mcpArgs{"instance": "app", "command": []string{"sleep", "1000"}, "timeout_seconds": 1}, codes.TimedOut, "timeout_seconds")
	a.cancelCommand(f, shell)
	me.with("tulip-42").must("--config", a.kit, "secret", "set", "app", "TOKEN", "--env", "--wait", "--no-restart")
	if got := shell("env; cat /run/secrets/TOKEN", "TOKEN=[secret]"); strings.Contains(got.text, "tulip") {
		t.Errorf("exec shows a secret: %s", got.text)
	}

	if list := me.must("--config", a.kit, "checkpoint", "ls", "app"); strings.Count(list, "agent-exec-") != 1 {
		t.Errorf("the commands so far should share one checkpoint:\n%s", list)
	}
	shell("echo one >/note; echo one >/data/row; sync")
	a.call("checkpoint", mcpArgs{"instance": "app", "action": "create", "name": "first"}, "")
	shell("echo two >/note; echo two >/data/row; sync")
	restored := a.callAndAnswer(true, "checkpoint", mcpArgs{"instance": "app", "action": "restore", "name": "first"}, "")
	expectData("v1 one one")
	data := "v1 one one"
	if testtier.All() { // three more boots; TestE2EMCP has the same with fake VMs
		data = "v1 two two"
		a.goBack(restored)
		expectData(data)
		a.call("ship", mcpArgs{"path": "v2.tar", "wait": true}, "")
		expectData("v2 two two")
		a.call("rollback", mcpArgs{"instance": "app"}, "")
		expectData(data)
	}

	deleted := a.callAndAnswer(true, "delete", mcpArgs{"instance": "app"}, "")
	a.call("list", nil, "", `"result":[]`)
	if back := deleted.Untrusted.WayBack; len(back) != 1 || !strings.HasSuffix(back[0], " --new") {
		t.Errorf("the way back must refuse another instance of that name: %q", back)
	}
	a.goBack(deleted)
	expectData(data)
	if got := me.must("--config", a.kit, "manage", "exec", "app", "--", "cat", "/run/secrets/TOKEN"); got != "tulip-42" {
		t.Errorf("the secret after the way back: %q", got)
	}
}

// cancelCommand checks that a cancelled call ends its command in the guest.
func (a *mcpAgent) cancelCommand(f *fleet, shell func(string, ...string) mcpAnswer) {
	ctx, cancel := context.WithCancel(a.t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() {
		_, err := a.session.CallTool(ctx, &mcp.CallToolParams{Name: "exec", Arguments: mcpArgs{"instance": "app", "command": []string{"sh", "-c", "echo $$ >/tmp/pid; exec sleep 1000"}}})
		ended <- err
	}()
	await := func(state string) {
		f.eventually(time.Minute, "the command to be "+state, func() error {
			if got := shell(`[ -s /tmp/pid ] && { [ -d /proc/$(cat /tmp/pid) ] && echo running || echo gone; }`); !strings.Contains(got.text, state) {
				return errors.New(got.text)
			}
			return nil
		})
	}
	await("running")
	cancel()
	if !errors.Is(<-ended, context.Canceled) {
		a.t.Error("the call was not cancelled")
	}
	await("gone")
}

// failCheckpoints makes changes to an instance that has no room for another checkpoint.
func (a *mcpAgent) failCheckpoints(v1 string, awaitData func()) {
	me := a.person
	me.must("ship", v1, "--name", "full", "--memory", "256M", "--disk", "1G", "--volume", "/data:1G", "--replicate", "off", "--ephemeral", "--wait")
	awaitData()
	for n := range 16 {
		a.call("checkpoint", mcpArgs{"instance": "full", "action": "create", "name": fmt.Sprint("c", n)}, "")
	}
	before, update := me.instance("full").Pack, mcpArgs{"path": "v2.tar", "name": "full", "wait": true}
	a.expectAsked(a.callAndAnswer(true, "ship", update, codes.Failed, "nothing was changed", "form checkpoint rm full"), "A checkpoint is made first")
	if me.instance("full").Pack != before {
		a.t.Fatal("full was shipped without its checkpoint")
	}
	a.expectAsked(a.callAndAnswer(false, "exec", mcpArgs{"instance": "full", "command": []string{"rm", "/data/row"}}, codes.NotAllowed), "rm /data/row")
	me.must("checkpoint", "rm", "full", "c0")
	a.callAndAnswer(true, "ship", update, "", "checkpoint agent-")
	restore := mcpArgs{"instance": "full", "action": "restore", "name": "c1"}
	a.expectAsked(a.callAndAnswer(false, "checkpoint", restore, codes.NotAllowed), "Its disk and volumes lose")
	restore["with_pack"] = true
	a.expectAsked(a.callAndAnswer(true, "checkpoint", restore, ""), "returns to the release")
	if me.instance("full").Pack != before {
		a.t.Error("with_pack has not brought the release back")
	}
}

// changeVolumes ships the same files with and without a volume, which hides data although no disk is replaced.
func (a *mcpAgent) changeVolumes(project, config string, awaitData func()) {
	for dir, line := range map[string]string{"with": "VOLUME /data 1G\n", "without": ""} {
		writeProjectFile(a.t, filepath.Join(project, dir, "Formfile"), "NAME keeper\nNOCOPY\nREPLICAS 1\nMEM 256M\nDISK 1G\nENTRYPOINT sleep 1000\n"+line)
	}
	with, without, keeper := mcpArgs{"path": "with", "wait": true}, mcpArgs{"path": "without", "wait": true}, mcpArgs{"instance": "keeper"}
	a.call("ship", with, "", "SUCCESS")
	awaitData()
	a.callAndAnswer(false, "ship", without, codes.NotAllowed, "has not agreed")
	hidden := a.callAndAnswer(true, "ship", without, "", "SUCCESS")
	awaitData()
	a.call("delete", keeper, codes.NotAllowed, "a backup would lack")
	a.callAndAnswer(false, "ship", with, codes.NotAllowed, "has not agreed")
	a.goBack(hidden)
	a.call("history", keeper, "", `"state":"volumes"`)
	startMCPAgent(a.t, a.person, config, unableMCP).call("delete", keeper, codes.NotAllowed, "backups create keeper/0 -o", "&& form --config "+a.kit+" rm keeper")
	a.person.must("--config", a.kit, "rm", "keeper")
}
