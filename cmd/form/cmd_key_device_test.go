package main

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// The owner adds a device and delegates one instance to it. The device's key can then change that
// instance, and nothing else.
func TestDevices(t *testing.T) {
	h := newHome(t)
	web, other := h.addInstance(appspec.Spec{Name: "web", Replicas: 1}), h.addInstance(appspec.Spec{Name: "other", Replicas: 1})
	owner, ci := stmt.KeyOf(h.owner), stmt.KeyOf(testKey(7))
	file := filepath.Join(h.dir, "ci.key")
	must(t, keystore.Save(file, testKey(7), nil))
	run := func(args string, exit int, says ...string) {
		t.Helper()
		code, out, talk := h.form(strings.Fields(args)...)
		for _, s := range append(says, "") {
			if code != exit || !strings.Contains(out+talk, s) {
				t.Fatalf("form %s: exit %d, %q, %q; want %d and %q", args, code, out, talk, exit, s)
			}
		}
	}
	run("key device ls --json", api.ExitOK, "[]")
	run("key device add "+ci.String()+" --name ci", api.ExitOK, ci.String()+": listed")
	run("key device add "+ci.String()+" --name My_CI", api.ExitUsage, "not a DNS label")
	run("key device add nonsense", api.ExitUsage, "hint: ")
	run("key device ls", api.ExitOK, ci.String(), "ci")
	run("manage delegate web "+ci.String(), api.ExitOK, "web: delegated")
	run("manage inspect web --json", api.ExitOK, `"delegates": [`, ci.String())
	if v := h.daemon.View(); !v.SpeaksFor(ci, owner) {
		t.Fatal("the added device is not authorised to act for its owner")
	}

	mine := h.owner
	t.Setenv("FORM_KEY_FILE", file)
	t.Setenv("FORM_OWNER", owner.String())
	run("key show", api.ExitOK, ci.String())
	run("ls", api.ExitOK, "web", "other")
	run("manage scale web 3", api.ExitOK, "web")
	if n := h.spec(web).Replicas; n != 3 {
		t.Fatalf("%d replicas", n)
	}
	run("manage scale other 3", api.ExitNotAllowed, "not a delegate", "hint: the owner can allow it: form key delegate other KEY")
	run("--config "+h.dir+" manage scale other 3", api.ExitNotAllowed, "hint: the owner can allow it: form key delegate other KEY")
	run("manage delete --yes web", api.ExitNotAllowed, "needs the owner's key")
	if code, _, talk := h.formWithStdin("value", "secret", "set", "web", "DB"); code != api.ExitNotAllowed || !strings.Contains(talk, "unset FORM_OWNER") {
		t.Errorf("a limited key sets a secret: exit %d, %s", code, talk)
	}
	run("clone web/0 copy", api.ExitNotAllowed, "needs the owner's own key")
	run("manage delegate web "+ci.String(), api.ExitOK) // already a delegate
	run("manage delegate --remove web "+ci.String(), api.ExitNotAllowed, "needs the owner's key")
	run("key device rm "+ci.String(), api.ExitNotAllowed, "needs the owner's key")
	if n := h.spec(other).Replicas; n != 1 {
		t.Fatalf("the instance that was not delegated has %d replicas, want 1", n)
	}
	t.Setenv("FORM_OWNER", "nonsense")
	run("ls --mine", api.ExitUsage)

	t.Setenv("FORM_OWNER", "")
	must(t, keystore.Save(file+"2", mine, nil))
	t.Setenv("FORM_KEY_FILE", file+"2")
	run("manage inspect web", api.ExitOK, "delegates", ci.String())
	run("manage delegate --remove web "+ci.String(), api.ExitOK, "web: delegate removed")
	run("manage delegate web "+ci.String(), api.ExitOK, "web: delegated")
	run("manage delegate other "+ci.String(), api.ExitOK, "other: delegated")
	run("key device rm "+ci.String(), api.ExitOK, ci.String()+": removed", "the key is no longer a delegate of ", "web", "other")
	run("manage delegate web "+ci.String(), api.ExitUsage, "removed permanently")
	run("key device rm "+ci.String(), api.ExitNotFound, "form key device ls")
	run("key device add "+ci.String(), api.ExitUsage, "removed permanently")
	if h.daemon.View().SpeaksFor(ci, owner) || len(h.spec(web).Delegates) != 0 {
		t.Fatal("the removed device can still act for its owner, or web still has a delegate")
	}
	t.Setenv("FORM_KEY_FILE", file)
	t.Setenv("FORM_OWNER", owner.String())
	run("manage scale web 5", api.ExitNotAllowed, "has revoked the key")
	run("manage scale other 5", api.ExitNotAllowed, "has revoked the key")
	if web, other := h.spec(web), h.spec(other); web.Replicas != 3 || other.Replicas != 1 || len(other.Delegates) != 0 {
		t.Fatalf("a removed device has changed an instance: %+v, %+v", web, other)
	}
}

func TestDelegateThatIsNoDeviceIsRemoved(t *testing.T) {
	h := newHome(t)
	web, key := h.addInstance(appspec.Spec{Name: "web", Replicas: 1}), stmt.KeyOf(testKey(7)).String()
	for _, args := range [][]string{{"manage", "delegate", "web", key}, {"key", "device", "rm", key}} {
		if code, out, talk := h.form(args...); code != api.ExitOK {
			t.Fatalf("form %v: exit %d, %s%s", args, code, out, talk)
		}
	}
	if left := h.spec(web).Delegates; len(left) != 0 {
		t.Fatalf("delegates %v", left)
	}
}

func TestALimitedKeyGetsOnePlainRefusal(t *testing.T) {
	h := newHome(t)
	h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	h.addInstance(appspec.Spec{Name: "db", Replicas: 1})
	h.addInstance(appspec.Spec{Name: "blog", Replicas: 1})
	ci, file := stmt.KeyOf(testKey(7)).String(), filepath.Join(h.dir, "ci.key")
	h.wantMessage("key device add "+ci+" --may deploy:web", api.ExitOK)
	h.wantMessage("manage delegate blog "+ci, api.ExitOK)
	must(t, keystore.Save(file, testKey(7), nil))
	t.Setenv("FORM_KEY_FILE", file)
	t.Setenv("FORM_OWNER", stmt.KeyOf(h.owner).String())
	for command, want := range map[string]string{
		"usage":                      "--may deploy:blog,deploy:web,read",
		"top web":                    "may not read the usage",
		"top --history 1h":           "may not read the usage",
		"events db":                  "may not read db",
		"events deleted":             "may not read deleted",
		"manage update web --on any": "a change of hosts",
		"manage stop db":             "may not change this instance",
		"rm --yes web":               "needs the owner's key",
		"secret rm web DB":           "needs the owner's key",
		"key device rm " + ci:        "needs the owner's key",
	} {
		talk := h.wantMessage(command, api.ExitNotAllowed, want)
		if strings.Count(talk, "limited key") != 1 || strings.Contains(talk, "crdt:") || strings.Contains(talk, "stmt:") || strings.Contains(talk, "epoch") {
			t.Errorf("form %s: %s", command, talk)
		}
	}
	for _, command := range []string{"events web", "events blog", "secret ls db"} {
		h.wantMessage(command, api.ExitOK)
	}
}

func TestTheDeviceAfterTheLastSaysHowToMakeRoom(t *testing.T) {
	h := newHome(t)
	add := func(n byte) string { return "key device add " + stmt.KeyOf(testKey(n)).String() }
	for n := range byte(32) {
		h.wantMessage(add(100+n), api.ExitOK)
	}
	h.wantMessage(add(99), api.ExitUsage, "form key device rm")
}
