package main

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
)

// secretSalts answers for a node that has all secrets of the owner.
func (d *daemon) secretSalts(instance string) map[string][]byte {
	salts := map[string][]byte{}
	for _, s := range d.View().Secrets(instance) {
		if f, err := seal.Open(testKey(1), s.Box, s.Sum); err == nil {
			salts[s.Name] = f.Salt()
		}
	}
	return salts
}

func TestALimitedKeyDeploysAWholeProjectOrNothing(t *testing.T) {
	h := newComposeHome(t)
	web := "web: {image: app:1, environment: {A: '" + hunter + "'}}"
	h.setServices("api: {image: app:1}", "old: {image: app:1}", web)
	h.expect("up -d", 0, "api created, old created, web created")
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Addrs: h.daemon.addrs, Holds: []string{h.service("api").Pack, h.service("web").Pack}}))
	file := filepath.Join(h.dir, "ci.key")
	must(t, keystore.Save(file, testKey(7), nil))
	if code, _, talk := h.form("key", "device", "add", stmt.KeyOf(testKey(7)).String(), "--may", "deploy:shop-api,deploy:shop-web"); code != 0 {
		t.Fatal(talk)
	}
	t.Setenv("FORM_KEY_FILE", file)
	t.Setenv("FORM_OWNER", stmt.KeyOf(h.owner).String())

	before := h.service("api").Generation
	for _, refused := range []struct{ services, flags, says string }{
		{"web: {image: app:1, environment: {A: other}}", "", "once with the owner's key"},
		{"web: {image: app:1}", "", "once with the owner's key"},
		{web + "\n  x: {image: app:1}", "", "use the owner's key"},
		{web + "\n  old: {image: app:2}", "", "form key delegate shop-old"},
		{web + "\n  old: {image: app:1, scale: 0}", "", "form key delegate shop-old"},
		{web, "--remove-orphans", "take down shop-old"},
	} {
		h.setServices("api: {image: app:2}", refused.services)
		code, _, talk := h.form(strings.Fields("up -d --timeout 1m " + refused.flags)...)
		if code != api.ExitNotAllowed || !strings.Contains(talk, refused.says) || strings.Contains(talk, "image:") || h.service("api").Generation != before {
			t.Errorf("%+v: exit %d, and api has generation %d:\n%s", refused, code, h.service("api").Generation, talk)
		}
	}
	h.setServices("api: {image: app:1}", web)
	h.expect("up -d", 0, "api unchanged, web unchanged")
	h.setServices("api: {image: app:2}", strings.Replace(web, "app:1", "app:2", 1))
	h.expect("up -d", 0, "api updated, web updated")
}
