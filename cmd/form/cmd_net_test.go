package main

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
)

// form requests only what the flags name. A node that can only pass on its own invite would refuse
// form's defaults.
func TestInviteRequestsOnlyGivenFlags(t *testing.T) {
	h := newHome(t)
	end := time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)
	for _, tc := range []struct {
		args string
		want api.InviteRequest
		give api.Invite
		says string
	}{
		{"", api.InviteRequest{}, api.Invite{Ticket: "form1x", Expires: end}, "can join until 2030-01-02T03:04:05Z"},
		{"--role owner --ttl 1h", api.InviteRequest{Roles: []string{"owner"}, Seconds: 3600}, api.Invite{Ticket: "form1x", Expires: end}, "until"},
		{"--role owner --max-instances 3 --max-memory 8G", api.InviteRequest{Roles: []string{"owner"}, Quota: api.Quota{Instances: 3, Memory: 8 << 30}}, api.Invite{Ticket: "form1x", Expires: end}, "until"},
		{"--ttl 24h", api.InviteRequest{Seconds: 86400}, api.Invite{Ticket: "form1x"}, "at any time, because the network is open"},
	} {
		var got api.InviteRequest
		h.daemon.invite = func(r api.InviteRequest) (api.Invite, error) {
			got = r
			return tc.give, nil
		}
		code, out, talk := h.form(append([]string{"net", "invite"}, strings.Fields(tc.args)...)...)
		if code != api.ExitOK || out != "form1x\n" || !strings.Contains(talk, tc.says) || got.Seconds != tc.want.Seconds || got.Quota != tc.want.Quota || !slices.Equal(got.Roles, tc.want.Roles) {
			t.Errorf("%q: exit %d, %q, %q; asked for %+v", tc.args, code, out, talk, got)
		}
	}
	h.daemon.invite = func(api.InviteRequest) (api.Invite, error) {
		return api.Invite{}, api.Problemf(api.ExitNotAllowed, "wider").WithHint("ask the root")
	}
	if code, out, talk := h.form("net", "invite", "--ttl", "1h"); code != api.ExitNotAllowed || out != "" || !strings.Contains(talk, "hint: ask the root") {
		t.Errorf("refused: exit %d, %q, %q", code, out, talk)
	}
	for _, args := range []string{"--ttl 1s", "--max-instances -1", "--max-memory 8", "--max-disk 0G", "--max-disk 99999999T", "--max-memory G"} {
		if code, _, _ := h.form(append([]string{"net", "invite"}, strings.Fields(args)...)...); code != api.ExitUsage {
			t.Errorf("%s: exit %d", args, code)
		}
	}
}

func TestMeshIsShown(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	node := stmt.KeyOf(testKey(3))
	m := api.Mesh{
		Interface: "form0", Address6: "fd00::1", Address: "10.129.0.1", Port: 51820, Guests: 2,
		Peers: []api.MeshPeer{
			{Name: "laptop", Kind: "device", Address6: "fd00::2", Path: api.PathNone},
			{Kind: "node", Node: node, Address6: "fd00::3", Address: "10.129.0.3", Path: api.PathPunched, Endpoint: "192.0.2.7:5",
				Latency: 0.01234, Handshake: &at, Received: 2048, Sent: 512},
		},
		Hosts: []api.MeshHost{{Host: node, Path: api.PathRelayed, Idle: 3.2}},
	}
	if got, want := meshText(m), "form0 fd00::1 10.129.0.1; 2 guests on the mesh through UDP port 51820"; got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	if got, want := meshText(api.Mesh{Port: 7, Reason: "no right"}), "0 guests on the mesh through UDP port 7; no right"; got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	var b bytes.Buffer
	writeMesh(&b, m)
	for _, line := range []string{
		"PEER ADDRESS IPV4 PATH ENDPOINT LATENCY HANDSHAKE RECEIVED SENT",
		"laptop fd00::2 - none",
		node.String() + " fd00::3 10.129.0.3 punched 192.0.2.7:5 12.34ms 2026-01-02T03:04:05Z 2",
		"HOST PATH ENDPOINT LATENCY IDLE",
		node.String() + " relayed - - 3s",
	} {
		if !strings.Contains(strings.Join(strings.Fields(b.String()), " "), line) {
			t.Errorf("no %q in\n%s", line, b.String())
		}
	}
	b.Reset()
	writeMesh(&b, api.Mesh{})
	if b.Len() > 0 {
		t.Errorf("an empty mesh is printed as %q, want no output", b.String())
	}
}

func TestNetStatus(t *testing.T) {
	h := newHome(t)
	h.daemon.mesh = api.Mesh{Interface: "form7", Address6: "fd00::9", Peers: []api.MeshPeer{}, Hosts: []api.MeshHost{}, Overlaps: []string{}}
	for _, tt := range []struct {
		args []string
		want string
	}{{nil, "form7 fd00::9"}, {[]string{"--json"}, `"interface": "form7"`}} {
		code, out, stderr := h.form(append([]string{"net", "status"}, tt.args...)...)
		if code != 0 || !strings.Contains(out, tt.want) {
			t.Errorf("%v: exit %d, %s%s", tt.args, code, out, stderr)
		}
	}
}
