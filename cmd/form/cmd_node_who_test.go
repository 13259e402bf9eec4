package main

import (
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/fogvm/vmhost/flowlog"
)

func TestWhoAnswersAReport(t *testing.T) {
	h := newHome(t)
	var err error
	h.flows, err = flowlog.Open(t.TempDir(), slog.New(slog.DiscardHandler))
	must(t, err)
	at := time.Now().Add(-time.Hour).UTC()
	source := h.flows.Attach("run", flowlog.Guest{VM: "abc-1", Name: "scanner", Owner: "OWNER"}, at)
	source.Add([]flowlog.Flow{{From: netip.MustParseAddrPort("203.0.113.5:40000"), To: netip.MustParseAddrPort("192.0.2.7:22"), Start: at, Seen: at}}, 0)
	inMail := at.Add(2 * time.Minute).In(time.FixedZone("", -7*3600)).Format(time.RFC1123Z)
	for _, c := range []struct {
		args      []string
		code      int
		out, talk string
	}{
		{[]string{"192.0.2.7:22", "--at", inMail}, api.ExitOK, "scanner/1", "the log has a gap for scanner/1 of owner OWNER"},
		{[]string{"203.0.113.5:40000", "--at", at.Format(time.DateTime)}, api.ExitOK, "the source of 1 flow", "the time has no zone"},
		{[]string{"192.0.2.7", "--at", inMail, "--json"}, api.ExitOK, `"source": "203.0.113.5:40000"`, ""},
		{[]string{"192.0.2.7:22"}, api.ExitNotFound, "", "form node who 192.0.2.7:22 --at " + at.Format(time.RFC3339)},
		{[]string{"192.0.2.7:23", "--at", inMail, "--json"}, api.ExitNotFound, `"matches": []`, "the log has no flow"},
		{[]string{"192.0.2.7:22", "--at", "noon"}, api.ExitUsage, "", "hint: write it like this"},
		{[]string{"example.org"}, api.ExitUsage, "", "is not IP:PORT"},
	} {
		if code, out, talk := h.form(append([]string{"node", "who"}, c.args...)...); code != c.code || !strings.Contains(out, c.out) || !strings.Contains(talk, c.talk) {
			t.Errorf("%v: exit %d\n%s%s", c.args, code, out, talk)
		}
	}
}
