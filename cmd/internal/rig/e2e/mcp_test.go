//go:build e2e

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
)

const (
	readersTools   = "events explain history list logs status usage validate"
	deployersTools = "events explain history list logs restart rollback scale ship status validate"
	ownersTools    = "checkpoint delete events exec explain history list logs restart rollback scale ship status usage validate"
)

// TestE2EMCP drives the tools with each kind of key, on nodes with fake VMs.
func TestE2EMCP(t *testing.T) {
	t.Parallel()
	f := emptyFleet(t)
	first := f.start("--vm-driver", "fake") // it runs only its operator's instances
	registry := imagetest.NewRegistry()
	t.Cleanup(registry.Close)
	imagetest.Must(registry.Push("acme/extra:1", imagetest.Must(imagetest.Scratch())))
	f.env = append(f.env, packer.MirrorsVariable+"=*="+registry.Host)
	me := f.as(first)
	f.ticket = strings.TrimSpace(me.must("net", "invite", "--role", "node,owner"))
	me.setUp()
	project := writeMCPProject(f)
	v1, v2 := filepath.Join(project, "v1.tar"), filepath.Join(project, "v2.tar")
	for _, name := range []string{"web", "db"} {
		me.must("ship", v1, "--name", name, "--replicas", "1", "--memory", "256M", "--disk", "1G", "--env", "PASSWORD=tulip-42", "--ephemeral", "--wait")
	}
	f.start("--vm-driver", "fake", "--join", f.ticket, "--accept", "owner:"+me.instance("web").Owner.String())
	web := mcpArgs{"instance": "web"}
	awaitData := func(u user, name string, disks int, more ...string) {
		f.eventually(time.Minute, name+"'s disks to have data", func() error {
			var list []api.Disk
			must(t, json.Unmarshal([]byte(u.must(append(more, "manage", "disk", "ls", name, "--json")...)), &list))
			n := 0
			for _, d := range list {
				if d.State == api.DiskInUse && d.HasData {
					n++
				}
			}
			if n != disks {
				return fmt.Errorf("%+v", list)
			}
			return nil
		})
	}

	t.Run("the owner's kit is refused", func(t *testing.T) {
		if out, talk, code := me.run("mcp"); code != 5 || out != "" || !strings.Contains(talk, "form mcp init") {
			t.Errorf("exit %d: %s%s", code, out, talk)
		}
	})

	readersConfig := me.must("mcp", "init")
	t.Run("read", func(t *testing.T) {
		a := startMCPAgent(t, me, readersConfig, newestMCP)
		a.expectTools(readersTools)
		page := a.call("list", mcpArgs{"limit": 1}, "", `"name":"db"`, "skip=1")
		if next := a.call("list", mcpArgs{"skip": 1}, "", `"name":"web"`); next.Cut != "" || strings.Contains(page.text, `"web"`) {
			t.Errorf("two pages:\n%s\n%s", page.text, next.text)
		}
		if status := a.call("status", mcpArgs{"instance": "web", "wait": true}, "", "SUCCESS", "PASSWORD"); strings.Contains(status.text, "tulip") {
			t.Errorf("status shows the value of a variable: %s", status.text)
		}
		a.call("status", mcpArgs{"instance": "wep"}, codes.NotFound)
		a.call("explain", web, "", first.peer)
		a.call("events", web, "", "web/0")
		a.call("logs", web, "", `"text"`)
		a.call("history", web, "", api.DiskInUse)
		a.call("usage", web, "", "memory")
		must(t, os.WriteFile(filepath.Join(project, "Formfile"), []byte("NAME web\nFORM x\n"), 0o600))
		a.call("validate", nil, "", `"ok":false`, `"line":2`)
		a.call("validate", mcpArgs{"path": a.kit}, codes.NotAllowed)
		a.call("restart", web, codes.NotAllowed, "may not use the tool restart", "form mcp init --name agent")
		pack := me.instance("web").Pack
		a.expectRefusals("ship acme/extra:1", "ship acme/missing:1 --name web", "ship "+pack+" --name web --env A=b", "ship "+pack+" --name new", "scale web 2", "manage restart web", "checkpoint create web x",
			"manage exec web -- true", "rm web", "net invite", "mcp init --name more")

		key := a.key()
		if again := me.must("mcp", "init"); again != readersConfig || a.key() != key {
			t.Errorf("a second init has changed the key or the configuration: %s", again)
		}
		me.must("key", "device", "add", key, "--may", "shell:web")
		f.eventually(time.Minute, "the client to hear of the new scopes", func() error {
			if a.listChanges.Load() == 0 {
				return errors.New("no notification")
			}
			return nil
		})
		a.expectTools("events exec explain history list logs status validate")
		a.call("logs", mcpArgs{"instance": "db"}, codes.NotAllowed)
	})

	t.Run("deploy", func(t *testing.T) {
		config := f.via(first).must("mcp", "init", "--name", "deployer", "--may", "deploy:web")
		a := startMCPAgent(t, me, config, "2025-06-18")
		a.expectTools(deployersTools)
		before := me.instance("web")
		a.call("rollback", web, codes.NotFound)
		a.call("restart", mcpArgs{"instance": "web", "wait": true}, "")
		a.call("scale", mcpArgs{"instance": "web", "replicas": 2, "wait": true}, "")
		if now := me.instance("web"); now.Spec.Restart != before.Spec.Restart+1 || now.Desired.Replicas != 2 {
			t.Fatalf("after restart and scale: %+v", now)
		}
		awaitData(me, "web", 2)
		a.call("scale", mcpArgs{"instance": "web", "replicas": 1}, "") // without a question, because web has no data
		awaitData(me, "web", 1)
		a.call("scale", mcpArgs{"instance": "web", "replicas": 2}, "")
		f.eventually(time.Minute, "the removed replica to get its disk back", func() error {
			if events := me.must("events", "web", "--json"); !strings.Contains(events, "with the disk that it had here") {
				return errors.New(events)
			}
			return nil
		})

		update := mcpArgs{"path": "v2.tar", "name": "web", "wait": true}
		me.must("wait", "web")
		if dry := a.call("ship", mcpArgs{"path": "v2.tar", "name": "web", "dry_run": true}, "", `"replaces_disk":true`); strings.Contains(dry.text, "undo") {
			t.Errorf("a dry run tells how to undo a release: %s", dry.text)
		}
		startMCPAgent(t, me, config, unableMCP).call("ship", update, codes.NotAllowed, "cannot ask", "form --config "+a.kit+" ship "+v2+" --name web")
		a.expectAsked(a.callAndAnswer(false, "ship", update, codes.NotAllowed, "has not agreed"), "Agent deployer", "your instances", v2, "key may not make one")
		a.whileAsked = []string{"manage", "restart", "web", "--wait=all"}
		a.callAndAnswer(true, "ship", update, codes.Failed, "has changed since the person was asked")
		if now := me.instance("web"); now.Pack != before.Pack {
			t.Fatal("web was shipped without consent")
		}
		a.callAndAnswer(true, "ship", update, "", "SUCCESS", "form disk restore web")
		if now := me.instance("web"); now.Pack == before.Pack || a.progress.Load() == 0 {
			t.Fatalf("after a ship with %d notifications of progress: %+v", a.progress.Load(), now)
		}
		me.must("wait", "web")
		awaitData(me, "web", 2)
		shipped := me.instance("web").Pack
		rolled := a.callAndAnswer(true, "rollback", mcpArgs{"instance": "web", "wait": true}, "", before.Pack)
		a.expectAsked(rolled, "variables and secrets stay")
		a.goBack(rolled)
		if me.instance("web").Pack != shipped {
			t.Error("the way back has not undone the rollback")
		}

		me.must("scale", "web", "1", "--wait") // the reset also ends --ephemeral, and two replicas would then split the data
		a.call("ship", mcpArgs{"path": "v2.tar", "name": "web", "command": "sleep 7", "env": mcpArgs{"MODE": "x"}, "wait": false}, "")
		a.call("ship", mcpArgs{"path": "v2.tar", "name": "web", "reset": true, "memory": "256M", "disk": "1G", "unset_env": []string{"MODE"}}, "")
		if now := me.instance("web"); now.Spec.Env["MODE"] != "" || strings.Contains(me.must("--config", a.kit, "pack", "inspect", now.Pack), "sleep 7") {
			t.Errorf("the command or the variable has stayed: %+v", now)
		}

		me.must("wait", "web")
		me.must("manage", "update", "web", "--env", "PASSWORD=typo", "--wait")
		listed := a.call("history", mcpArgs{"instance": "web", "releases": true}, "", "PASSWORD")
		previous := imagetest.Must(strconv.Atoi(regexp.MustCompile(`"number":(\d+)`).FindAllStringSubmatch(listed.text, 2)[1][1]))
		returned := a.call("rollback", mcpArgs{"instance": "web", "release": previous, "wait": true}, "")
		if got := me.instance("web").Spec.Env["PASSWORD"]; got != "tulip-42" || strings.Contains(listed.text+returned.text, got) {
			t.Errorf("PASSWORD is %q, and the agent saw: %s %s", got, listed.text, returned.text)
		}

		a.call("ship", mcpArgs{"path": "v2.tar", "name": "db"}, codes.NotAllowed, "form mcp init --name deployer")
		a.call("ship", mcpArgs{"path": "v2.tar", "name": "new"}, codes.NotAllowed)
		a.call("rollback", mcpArgs{"instance": "db"}, codes.NotAllowed)
		a.call("ship", mcpArgs{"path": "..", "name": "web"}, codes.NotAllowed)
		a.expectQuestions(0)
		a.expectRefusals("ship "+v2+" --name db", "ship "+v1+" --name new", "scale db 2", "manage restart db", "logs db", "top",
			"checkpoint create db x", "manage exec web -- true", "rm web")
		reader := startMCPAgent(t, me, me.must("mcp", "init", "--may", "read"), newestMCP)
		a.expectRefusals("manage rollback db")
		reader.expectRefusals("manage rollback web")

		me.must("key", "device", "rm", a.key())
		f.eventually(time.Minute, "the revoked key to lose its tools", func() error {
			if got := a.tools(); got != "validate" {
				return errors.New(got)
			}
			return nil
		})
		a.expectRefusals("ls")
		a.call("list", nil, codes.NotAllowed, "has taken this key's access away")
		if _, talk, code := me.run("mcp", "init", "--name", "deployer"); code != 5 || !strings.Contains(talk, "--name deployer-2") {
			t.Errorf("init with a revoked key: exit %d: %s", code, talk)
		}
	})

	t.Run("all", func(t *testing.T) {
		a := startMCPAgent(t, me, me.must("mcp", "init", "--name", "admin", "--may", "all"), newestMCP)
		a.expectTools(strings.Replace(ownersTools, "delete ", "", 1))
		a.expectRefusals("rm web")
		if testtier.All() { // backups take time
			me.must("ship", v1, "--name", "pair", "--replicas", "2", "--memory", "256M", "--disk", "1G", "--volume", "/data:1G", "--wait=all")
			a.goBack(a.callAndAnswer(true, "scale", mcpArgs{"instance": "pair", "replicas": 1, "wait": true}, "", "--name pair/1"))
			a.call("events", mcpArgs{"instance": "pair"}, "", "restored the volumes of pair/1")
		}

		me.must("ship", v1, "--name", "plain", "--memory", "256M", "--disk", "1G", "--wait")
		me.must("exec", "plain", "--", vmhost.FakeDiskCommand, "write", "root", "0", "precious")
		a.call("ship", mcpArgs{"path": v2, "name": "plain"}, "", "SUCCESS")
		a.call("rollback", mcpArgs{"instance": "plain"}, "", "keeps its disks")
		a.call("scale", mcpArgs{"instance": "plain", "replicas": 2}, codes.Failed, "plain has data")
		a.expectQuestions(0)
		if got := me.must("exec", "plain", "--", vmhost.FakeDiskCommand, "read", "root", "0", "8"); got != "precious" {
			t.Errorf("after a ship and a rollback, the disk has %q", got)
		}

		me.must("ship", v1, "--name", "single", "--replicas", "1", "--memory", "256M", "--disk", "1G", "--ephemeral", "--wait")
		for n := range 4 {
			awaitData(me, "single", 1)
			a.callAndAnswer(true, "ship", mcpArgs{"path": []string{v2, v1}[n%2], "name": "single", "wait": true}, "")
		}
		if list := me.must("checkpoint", "ls", "single"); strings.Count(list, "agent-") != 3 {
			t.Errorf("four ships should leave three checkpoints:\n%s", list)
		}
		awaitData(me, "single", 1)
		a.call("rollback", mcpArgs{"instance": "single", "back": 50}, codes.NotFound)
		failed := a.callAndAnswer(true, "ship", mcpArgs{"path": "v2.tar", "name": "single", "command": "false", "wait": true}, codes.Failed)
		if len(failed.Untrusted.WayBack) > 0 || strings.Contains(failed.text, "disk restore") {
			t.Errorf("the disk is back, but: %s", failed.text)
		}
		if undone := a.call("rollback", mcpArgs{"instance": "single", "wait": true}, "", "keeps its disks"); len(undone.Untrusted.WayBack) > 0 {
			t.Errorf("no disk was replaced, but: %s", undone.text)
		}
		a.expectQuestions(0)
		a.call("exec", mcpArgs{"instance": "single", "command": []string{"true"}}, "", "checkpoint agent-exec-")
		a.call("checkpoint", mcpArgs{"instance": "single", "action": "create", "name": "x"}, "")
		a.call("checkpoint", mcpArgs{"instance": "single", "action": "restore", "name": "y"}, codes.NotFound)
		a.goBack(a.callAndAnswer(true, "checkpoint", mcpArgs{"instance": "single", "action": "restore", "name": "x"}, ""))
		a.failCheckpoints(v1, func() { awaitData(me, "full", 1) })

		must(t, os.WriteFile(filepath.Join(project, "compose.yaml"), []byte("name: shop\nservices:\n  db:\n    image: acme/extra:1\n"), 0o600))
		me.must("up", "-d", "-f", filepath.Join(project, "compose.yaml"))
		a.call("ship", mcpArgs{"image": "acme/extra:1", "name": "shop-db"}, codes.NotAllowed, "a service of the compose project shop", "form up -d")
	})

	t.Run("sandbox", func(t *testing.T) {
		if _, talk, code := me.run("mcp", "init", "--sandbox"); code != 5 || !strings.Contains(talk, `accept = ["members"]`) {
			t.Fatalf("no node accepts a sandbox, but: exit %d: %s", code, talk)
		}
		for range 2 {
			f.start("--vm-driver", "fake", "--join", f.ticket)
		}
		var config string
		f.eventually(time.Minute, "the first node to know the new ones", func() error {
			var talk string
			var code int
			if config, talk, code = me.run("mcp", "init", "--sandbox", "--max-instances", "1"); code != 0 {
				return errors.New(talk)
			}
			return nil
		})
		if _, talk, code := f.via(first).run("mcp", "init", "--sandbox", "--name", "rootless"); code != 5 || !strings.Contains(talk, "form member add") {
			t.Errorf("a sandbox without the root key: exit %d: %s", code, talk)
		}
		a := startMCPAgent(t, me, config, newestMCP)
		a.expectTools(ownersTools)
		a.call("list", nil, "", `"result":[]`)
		if testtier.All() { // backups take time
			a.call("ship", mcpArgs{"path": "v1.tar", "name": "two", "memory": "256M", "disk": "1G", "replicas": 2, "volumes": []string{"/data:1G"}}, "")
			me.must("--config", a.kit, "wait", "two")
			a.goBack(a.callAndAnswer(true, "delete", mcpArgs{"instance": "two"}, "", "--name two/1"))
			me.must("--config", a.kit, "wait", "two")
			me.must("--config", a.kit, "rm", "two")
		}

		a.call("list", nil, "", "may have 4 replicas")
		a.changeVolumes(project, config, func() { awaitData(me, "keeper", 1, "--config", a.kit) })

		must(t, os.Mkdir(filepath.Join(project, "toy"), 0o700))
		must(t, os.WriteFile(filepath.Join(project, "toy/Formfile"), []byte("NAME toy\nREPLICAS 2\nMEM 256M\nDISK 1G\nRUN echo built | tee /built\nENTRYPOINT sleep 1000\n"), 0o600))
		a.call("ship", mcpArgs{"path": "toy", "wait": true}, "", "SUCCESS")
		awaitData(me, "toy", 2, "--config", a.kit)
		me.must("mcp", "init", "--sandbox", "--egress", "*.a.test")
		me.must("--config", a.kit, "update", "toy", "--egress", "b.test,x.a.test")
		a.call("list", nil, "", `"fence":"egress x.a.test"`)
		a.expectRefusals("member add " + a.key() + " --egress any")
		var ofToy []json.RawMessage
		must(t, json.Unmarshal(a.call("events", mcpArgs{"instance": "toy"}, "").Untrusted.Result, &ofToy))
		for _, e := range ofToy {
			if strings.Contains(string(e), "toy/") { // the others are recorded by every node
				a.call("events", mcpArgs{"limit": 200}, "", string(e))
			}
		}
		me.must("--config", a.kit, "exec", "toy/1", "--", vmhost.FakeDiskCommand, "write", "root", "0", "precious")
		down := mcpArgs{"instance": "toy", "replicas": 1}
		a.callAndAnswer(false, "scale", down, codes.NotAllowed)
		a.goBack(a.callAndAnswer(true, "scale", down, ""))
		a.goBack(a.callAndAnswer(true, "delete", mcpArgs{"instance": "toy"}, "", "--name toy/1"))
		me.must("--config", a.kit, "wait", "toy")
		if got := me.must("--config", a.kit, "exec", "toy/1", "--", vmhost.FakeDiskCommand, "read", "root", "0", "8"); got != "precious" {
			t.Errorf("after the ways back, the second replica's disk has %q", got)
		}

		a.call("ship", mcpArgs{"image": "acme/extra:1", "replicas": 1, "dry_run": true}, "", `"over_quota":["2 instances and may have 1"]`)
		a.call("ship", mcpArgs{"image": "acme/extra:1", "memory": "256M", "disk": "1G", "replicas": 1, "wait": true}, codes.Failed, `"code":"over-quota"`)
		if out, talk, code := a.form("ship", v1, "--name", "extra", "--env", "A=b", "--wait"); code == 0 || !strings.Contains(talk, "quota") {
			t.Errorf("plain form over the quota: exit %d: %s%s", code, out, talk)
		}
		a.call("logs", mcpArgs{"instance": "toy/7"}, codes.NotFound, "form --config "+a.kit+" inspect toy")
		a.expectAsked(a.callAndAnswer(false, "delete", mcpArgs{"instance": "extra"}, codes.NotAllowed), "in its sandbox")
		a.callAndAnswer(true, "delete", mcpArgs{"instance": "extra"}, "", "deleted")

		id := me.instance("web").ID
		for _, tool := range []string{"logs", "restart", "rollback", "delete"} {
			a.call(tool, mcpArgs{"instance": id}, codes.NotAllowed)
		}
		a.expectRefusals("logs "+id, "scale "+id+" 1", "manage restart "+id, "manage rollback "+id, "checkpoint create "+id, "manage exec "+id+" -- true", "rm "+id,
			"member quota "+a.key()+" --max-replicas 9", "net invite")
		me.must("member", "rm", a.key())
		f.eventually(time.Minute, "the removed sandbox to lose its tools", func() error {
			if got := a.tools(); got != "validate" {
				return errors.New(got)
			}
			return nil
		})
		if _, talk, code := me.run("mcp", "init", "--sandbox"); code != 5 || !strings.Contains(talk, "was removed") {
			t.Errorf("init of a removed sandbox: exit %d: %s", code, talk)
		}
		me.must("mcp", "init", "--name", "fenced", "--dir", project)
		if again := me.must("mcp", "init", "--name", "fenced"); !strings.Contains(again, `"--dir"`) {
			t.Errorf("a second init has dropped the folder: %s", again)
		}
	})

	t.Run("the connected node dies", func(t *testing.T) {
		testtier.NeedAll(t) // each dial to a dead node takes seconds
		config, second := me.must("mcp", "init", "--name", "admin"), f.nodes[1]
		f.killAllBut(first)
		a := startMCPAgent(t, me, config, newestMCP)
		a.call("status", web, "")
		second.run()
		first.kill()
		a.call("list", nil, "", `"name":"web"`)
		first.run()
		second.kill()
		before := me.instance("db").Spec.Restart
		a.call("restart", mcpArgs{"instance": "db", "wait": false}, "")
		if me.instance("db").Spec.Restart != before+1 {
			t.Error("db was not restarted once")
		}
	})

	t.Run("the swarm is down at first", func(t *testing.T) {
		f.killAllBut(nil)
		a := startMCPAgent(t, me, readersConfig, newestMCP)
		a.expectTools(readersTools)
		a.call("list", mcpArgs{"timeout_seconds": 1}, codes.TimedOut)
		first.run()
		f.eventually(2*time.Minute, "the server to connect", func() error {
			res, err := a.session.CallTool(t.Context(), &mcp.CallToolParams{Name: "status", Arguments: web})
			if err == nil && res.IsError {
				err = fmt.Errorf("%s", res.Content[0].(*mcp.TextContent).Text)
			}
			return err
		})
	})
}

func (f *fleet) killAllBut(spared *member) {
	for _, m := range f.nodes {
		select {
		case <-m.Gone:
		default:
			if m != spared {
				m.kill()
			}
		}
	}
}
