package client

import (
	"fmt"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestParseRef(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]Ref{
		"hello-server":                     {Text: "hello-server", Name: "hello-server", Slot: -1},
		"bigdog@hello-server":              {Text: "hello-server", User: "bigdog", Name: "hello-server", Slot: -1},
		"hello-server/1":                   {Text: "hello-server/1", Name: "hello-server", Slot: 1},
		"a@b/0":                            {Text: "b/0", User: "a", Name: "b", Slot: 0},
		"Web.dev.formation.cloud.":         {Text: "Web.dev.formation.cloud.", Name: "web.dev.formation.cloud", Slot: -1},
		"u@10.128.0.54":                    {Text: "10.128.0.54", User: "u", Name: "10.128.0.54", Slot: -1},
		"fd00::1":                          {Text: "fd00::1", Name: "fd00::1", Slot: -1},
		"abcdefghijklmnopqrstuvwxyz234567": {Text: "abcdefghijklmnopqrstuvwxyz234567", Name: "abcdefghijklmnopqrstuvwxyz234567", Slot: -1},
	} {
		if got, err := ParseRef(in); err != nil || got != want {
			t.Errorf("parseRef(%q) = %+v, %v; want %+v", in, got, err, want)
		}
	}
	for _, in := range []string{"", "@x", "x@", "x/", "x/y", "/0", "-oProxyCommand=x", "a@-b", "-a@b", "x/-1", "x/99999999"} {
		if got, err := ParseRef(in); ExitCode(err) != api.ExitUsage {
			t.Errorf("parseRef(%q) = %+v, %v; want a usage error", in, got, err)
		}
	}
}

func TestMeshNamesResolveInTheNetworksZone(t *testing.T) {
	t.Parallel()
	owner := stmt.Key{1}
	for _, c := range []struct {
		name, zone string
		want       Ref
	}{
		{"web.dev.formation.cloud", names.Zone, Ref{Name: "web", Slot: -1}},
		{"0.web.fog.example.org", "fog.example.org", Ref{Name: "web", Slot: 0}},
		{"web.fog.example.org/1", "fog.example.org", Ref{Name: "web", Slot: 1}},
		{"web." + names.Label(owner) + ".fog.example.org.", "fog.example.org", Ref{Name: "web", Slot: -1, Owner: owner}},
		{"web.dev.formation.cloud", "fog.example.org", Ref{Name: "web.dev.formation.cloud", Slot: -1}},
	} {
		h, err := ParseRef(c.name)
		if err == nil {
			h, err = h.InZone(c.zone)
		}
		c.want.Text = c.name
		if err != nil || h != c.want || !(Ref{Name: c.name}).IsDomain() {
			t.Errorf("%s in %s: %+v, %v; want %+v", c.name, c.zone, h, err, c.want)
		}
	}
	h, err := ParseRef("0.web.fog.example.org/1")
	must(t, err)
	if got, err := h.InZone("fog.example.org"); ExitCode(err) != api.ExitUsage {
		t.Errorf("%+v, %v; want a usage error", got, err)
	}
	for _, name := range []string{"web", "10.128.0.54", "fd00::1"} {
		if (Ref{Name: name}).IsDomain() {
			t.Errorf("isDomain(%s) = true, want false", name)
		}
	}
}

func TestMatchInstances(t *testing.T) {
	t.Parallel()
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
		for _, m := range MatchInstances(all, in) {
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

func TestAnAddressNamesItsReplica(t *testing.T) {
	t.Parallel()
	first, second := "10.128.0.53", "10.128.0.54"
	i := api.Instance{Name: "web", Replicas: []api.Replica{{Address: &first}, {Slot: 1, Address: &second}}}
	i.Desired.Replicas = 2
	h := Ref{Name: second, Slot: -1}.withSlotOfAddress(i)
	if h.Slot != 1 || RequireOneReplica(i, h, "commit") != nil || h.RequireWhole() != nil {
		t.Errorf("%+v must name replica 1, and also suit commands for the whole instance", h)
	}
	if h := (Ref{Name: "web", Slot: -1}).withSlotOfAddress(i); h.Slot != -1 {
		t.Errorf("a name selects replica %d", h.Slot)
	}
}
