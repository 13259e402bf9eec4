package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestParseRef(t *testing.T) {
	for in, want := range map[string]instanceRef{
		"hello-server":                     {text: "hello-server", name: "hello-server", slot: -1},
		"bigdog@hello-server":              {text: "hello-server", user: "bigdog", name: "hello-server", slot: -1},
		"hello-server/1":                   {text: "hello-server/1", name: "hello-server", slot: 1},
		"a@b/0":                            {text: "b/0", user: "a", name: "b", slot: 0},
		"Web.dev.formation.cloud.":         {text: "Web.dev.formation.cloud.", name: "web.dev.formation.cloud", slot: -1},
		"u@10.128.0.54":                    {text: "10.128.0.54", user: "u", name: "10.128.0.54", slot: -1},
		"fd00::1":                          {text: "fd00::1", name: "fd00::1", slot: -1},
		"abcdefghijklmnopqrstuvwxyz234567": {text: "abcdefghijklmnopqrstuvwxyz234567", name: "abcdefghijklmnopqrstuvwxyz234567", slot: -1},
	} {
		if got, err := parseRef(in); err != nil || got != want {
			t.Errorf("parseRef(%q) = %+v, %v; want %+v", in, got, err, want)
		}
	}
	for _, in := range []string{"", "@x", "x@", "x/", "x/y", "/0", "-oProxyCommand=x", "a@-b", "-a@b", "x/-1", "x/99999999"} {
		if got, err := parseRef(in); exitOf(err) != api.ExitUsage {
			t.Errorf("parseRef(%q) = %+v, %v; want a usage error", in, got, err)
		}
	}
}

func TestMeshNamesResolveInTheNetworksZone(t *testing.T) {
	owner := stmt.KeyOf(testKey(1))
	for _, c := range []struct {
		name, zone string
		want       instanceRef
	}{
		{"web.dev.formation.cloud", names.Zone, instanceRef{name: "web", slot: -1}},
		{"0.web.fog.example.org", "fog.example.org", instanceRef{name: "web", slot: 0}},
		{"web.fog.example.org/1", "fog.example.org", instanceRef{name: "web", slot: 1}},
		{"web." + names.Label(owner) + ".fog.example.org.", "fog.example.org", instanceRef{name: "web", slot: -1, owner: owner}},
		{"web.dev.formation.cloud", "fog.example.org", instanceRef{name: "web.dev.formation.cloud", slot: -1}},
	} {
		h, err := parseRef(c.name)
		if err == nil {
			h, err = h.inZone(c.zone)
		}
		c.want.text = c.name
		if err != nil || h != c.want || !(instanceRef{name: c.name}).isDomain() {
			t.Errorf("%s in %s: %+v, %v; want %+v", c.name, c.zone, h, err, c.want)
		}
	}
	h, err := parseRef("0.web.fog.example.org/1")
	must(t, err)
	if got, err := h.inZone("fog.example.org"); exitOf(err) != api.ExitUsage {
		t.Errorf("%+v, %v; want a usage error", got, err)
	}
	for _, name := range []string{"web", "10.128.0.54", "fd00::1"} {
		if (instanceRef{name: name}).isDomain() {
			t.Errorf("isDomain(%s) = true, want false", name)
		}
	}
}

func TestMatchInstances(t *testing.T) {
	a4, a6 := "10.128.0.54", "fd00:0:0::1"
	all := []api.Instance{
		{ID: "aaaaaa22222222222222222222222222", Name: "web"},
		{ID: "aaaaaa33333333333333333333333333", Name: "db", Replicas: []api.Replica{{}, {Address: &a4, Address6: &a6}}},
		{ID: "bbbbbb22222222222222222222222222", Name: "web"},
		{ID: "cccccc22222222222222222222222222", Name: "aaaaaa"},
	}
	for in, want := range map[string]string{
		"db": "1", "web": "0 2", "aaaaaa22222222222222222222222222": "0", "bbbbbb": "2", "bbbbb": "", "aaaaaa": "3",
		"10.128.0.54": "1", "fd00::1": "1", "10.128.0.55": "", "nothing": "",
	} {
		var got []string
		for _, m := range matchInstances(all, in) {
			for n, i := range all {
				if i.ID == m.ID {
					got = append(got, fmt.Sprint(n))
				}
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("matches(%q) = %v, want %q", in, got, want)
		}
	}
}

func TestReachableReplicas(t *testing.T) {
	r := func(slot int, phase, live string, ready bool) api.Replica {
		return api.Replica{Slot: slot, Phase: phase, Live: live, Ready: ready, Reason: fmt.Sprintf("%d-%s-%s", slot, phase, live)}
	}
	i := api.Instance{Name: "web", Status: api.StatusPending, Desired: api.Desired{Replicas: 4, Phase: "running"}, Replicas: []api.Replica{
		r(0, "launching", "alive", false), r(1, "running", "dead", true), r(2, "running", "alive", true), r(2, "draining", "alive", true), r(3, "fetching", "alive", false),
	}}
	got, err := reachableReplicas(i, instanceRef{slot: -1})
	must(t, err)
	var order []string
	for _, r := range got {
		order = append(order, r.Reason)
	}
	if want := "2-running-alive 2-draining-alive 0-launching-alive 1-running-dead"; strings.Join(order, " ") != want {
		t.Errorf("order %v, want %s", order, want)
	}
	if got, err := reachableReplicas(i, instanceRef{slot: 1}); err != nil || len(got) != 1 || got[0].Slot != 1 {
		t.Errorf("slot 1: %v, %v", got, err)
	}
	for slot, want := range map[int]int{3: api.ExitFailed, 7: api.ExitNotFound} {
		if _, err := reachableReplicas(i, instanceRef{slot: slot}); exitOf(err) != want {
			t.Errorf("slot %d: %v, exit %d, want %d", slot, err, exitOf(err), want)
		}
	}
}

// On a node's own machine, reading needs neither a kit nor a key. Commands for the owner fail with
// a hint.
func TestReadingWithoutKit(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(crdt.Spec{Name: "web", Replicas: 1})
	t.Setenv("FORM_KEY_FILE", "")
	owner := stmt.KeyOf(h.owner)
	for _, tc := range []struct {
		args string
		exit int
		says string
	}{
		{"ls", api.ExitOK, owner.Short()},
		{"status web", api.ExitOK, "PENDING"},
		{"status " + somePack, api.ExitOK, "PENDING"},
		{"manage explain web", api.ExitOK, "web (" + id + ")"},
		{"manage inspect web", api.ExitOK, id},
		{"status nothing", api.ExitNotFound, "no instance"},
		{"logs web", api.ExitNotFound, "web belongs to " + owner.String()},
		{"manage stop web", api.ExitNotFound, "or set FORM_KEY_FILE"},
		{"rm --yes web", api.ExitNotFound, "or set FORM_KEY_FILE"},
	} {
		code, out, talk := h.form(strings.Fields(tc.args)...)
		if code != tc.exit || !strings.Contains(out+talk, tc.says) {
			t.Errorf("form %s: exit %d, %q, %q; want %d and %q", tc.args, code, out, talk, tc.exit, tc.says)
		}
	}
}

// A node's operator can explain another owner's instance by name, if the name is unique. Other
// commands still match only the caller's instances.
func TestExplainNamesAnyOwnersInstance(t *testing.T) {
	h := newHome(t)
	me := h.owner
	h.owner = testKey(3)
	theirs := h.addInstance(crdt.Spec{Name: "shop", Replicas: 1})
	h.addInstance(crdt.Spec{Name: "web", Replicas: 1})
	h.addInstance(crdt.Spec{Name: "blog", Replicas: 1})
	h.owner = testKey(4)
	h.addInstance(crdt.Spec{Name: "blog", Replicas: 1})
	h.owner = me
	mine := h.addInstance(crdt.Spec{Name: "web", Replicas: 1})
	for _, tc := range []struct {
		args string
		exit int
		says string
	}{
		{"manage explain shop", api.ExitOK, "shop (" + theirs + ")"},
		{"manage explain web", api.ExitOK, "web (" + mine + ")"},
		{"manage explain blog", api.ExitUsage, "matches 2 instances"},
		{"manage explain nothing", api.ExitNotFound, "no instance"},
		{"manage stop shop", api.ExitNotFound, "no instance"},
	} {
		code, out, talk := h.form(strings.Fields(tc.args)...)
		if code != tc.exit || !strings.Contains(out+talk, tc.says) {
			t.Errorf("form %s: exit %d, %q, %q; want %d and %q", tc.args, code, out, talk, tc.exit, tc.says)
		}
	}
}
