package main

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// On a node's own machine, reading needs neither a kit nor a key. Commands for the owner fail with
// a hint.
func TestReadingWithoutKit(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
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
	theirs := h.addInstance(appspec.Spec{Name: "shop", Replicas: 1})
	h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	h.addInstance(appspec.Spec{Name: "blog", Replicas: 1})
	h.owner = testKey(4)
	h.addInstance(appspec.Spec{Name: "blog", Replicas: 1})
	h.owner = me
	mine := h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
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
