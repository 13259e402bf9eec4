package client

import (
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/backups/backup"
	"github.com/formthefog/formation/internal/confidential/custody"
	"github.com/formthefog/formation/internal/owner/owndomain"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/domain"
	"github.com/formthefog/formation/internal/protocol/sitepass"
)

func TestAShipInheritsFromTheDeletedInstanceOfItsNameOrDomain(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, host := n.dial(), []stmt.Key{stmt.KeyOf(nodeKey)}
	must(t, n.state.SetNode(t.Context(), crdt.Node{Addrs: n.addrs, Total: crdt.Resources{CPUs: 8, Memory: 1 << 36, Disk: 1 << 40}, Labels: map[string]string{
		plan.HostsLabel: plan.HostsNamed, sitepass.Label: sitepass.Checked, plan.FeaturesLabel: plan.OwnFeatures,
	}}))
	file := func(host string) owndomain.Edit {
		return owndomain.Edit{HasFile: true, File: []domain.Rule{{Host: host, Port: 80}}}
	}
	pack := putPack(t, c, "one")
	secret, err := SitePasswordSecret("tulip-field-42")
	must(t, err)
	shipNow(t, c, ShipRequest{Pack: pack, Name: "web", Domains: file("web.test"), Secrets: []Secret{secret}, Settings: Settings{On: HostsOf(host)}})
	web := n.instances()[0].ID
	shipNow(t, c, ShipRequest{Pack: pack, Name: "open", Domains: file("open.test")})
	au, err := c.LoadAuthor(t.Context())
	must(t, err)
	vault, raws, err := au.Create(crdt.Spec{Name: "vault", Pack: somePack, Domains: []string{"vault.test"}, Grant: custody.NewGrant(1, true)})
	must(t, err)
	_, err = c.API().Submit(t.Context(), raws)
	must(t, err)
	_, err = c.Delete(t.Context(), api.Instance{ID: web}, api.Instance{ID: vault})
	must(t, err)

	for _, want := range []struct {
		ShipRequest
		hasPassword bool
		hosts       []stmt.Key
		refusal     string
	}{
		{ShipRequest{Name: "web"}, true, host, ""},
		{ShipRequest{Name: "web", Settings: Settings{On: Hosts{AnyHost}}}, true, nil, ""},
		{ShipRequest{Name: "next", Domains: file("web.test")}, true, host, ""},
		{ShipRequest{Name: "next", Domains: file("next.test")}, false, nil, ""},
		{ShipRequest{Name: "open", Domains: file("web.test")}, false, nil, "lock its open site"},
		{ShipRequest{Name: "open", Predecessors: []Predecessor{{ID: web}}}, false, nil, "would run on others"},
		{ShipRequest{Name: "vault"}, false, nil, "vault was confidential"},
		{ShipRequest{Name: "next", Domains: file("vault.test")}, false, nil, "vault was confidential"},
	} {
		want.Pack = pack
		p, err := c.PlanShip(t.Context(), want.ShipRequest)
		if (err != nil) != (want.refusal != "") || err != nil && !strings.Contains(err.Error(), want.refusal) {
			t.Errorf("%s with %v: got %v, want %q", want.Name, want.Domains.File, err, want.refusal)
		} else if err == nil && (p.HasSecrets() != want.hasPassword || (p.After.Labels[sitepass.Label] != "") != want.hasPassword || !slices.Equal(p.After.Operators, want.hosts)) {
			t.Errorf("%s with %v: got %+v", want.Name, want.Domains.File, p.After)
		}
	}
}

func TestARestoreGetsTheLaterProtection(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, a, b := n.dial(), stmt.Key{1}, stmt.Key{2}
	create := func(s crdt.Spec, password string, isDeleted bool) string {
		au, err := c.LoadAuthor(t.Context())
		must(t, err)
		s.Pack = somePack
		id, raws, err := au.Create(s)
		must(t, err)
		if password != "" {
			more, err := c.signSecrets(t.Context(), au, id, true, []Secret{{Name: sitepass.SecretName, Value: []byte(password)}})
			must(t, err)
			raws = append(raws, more...)
		}
		_, err = c.API().Submit(t.Context(), raws)
		if must(t, err); isDeleted {
			must(t, c.DeleteWith(t.Context(), au, id))
		}
		return id
	}
	type keys = []stmt.Key
	web := create(crdt.Spec{Name: "web", Operators: keys{b}, Domains: []string{"web.test"}}, "later", true)
	live := create(crdt.Spec{Name: "live", Operators: keys{a}}, "present", false)
	open := create(crdt.Spec{Name: "open"}, "", false)
	vault := create(crdt.Spec{Name: "vault", Operators: keys{b}, Grant: custody.NewGrant(1, false)}, "", true)

	for name, want := range map[string]struct {
		saved             crdt.Spec
		had, as           string
		on                Hosts
		hosts             keys
		password, refusal string
	}{
		"added later":         {saved: crdt.Spec{ID: web, Name: "web"}, as: "web", hosts: keys{b}, password: "later"},
		"changed later":       {saved: crdt.Spec{ID: web, Name: "web", Operators: keys{a}}, had: "leaked", as: "copy", hosts: keys{b}, password: "later"},
		"of a present app":    {saved: crdt.Spec{ID: live, Name: "live"}, had: "leaked", as: "copy", hosts: keys{a}, password: "present"},
		"narrowed by an heir": {saved: crdt.Spec{Name: "web", Operators: keys{a, b}}, had: "leaked", as: "web", hosts: keys{b}, password: "later"},
		"an heir elsewhere":   {saved: crdt.Spec{Name: "web", Operators: keys{a}}, as: "web", refusal: "later hosts"},
		"with --on":           {saved: crdt.Spec{Name: "web", Operators: keys{a}}, as: "web", on: HostsOf(keys{a}), hosts: keys{a}, password: "later"},
		"by a domain":         {saved: crdt.Spec{Name: "old", Domains: []string{"web.test"}}, as: "old", hosts: keys{b}, password: "later"},
		"a protected clone":   {saved: crdt.Spec{ID: live, Name: "live", Operators: keys{a}}, had: "present", as: "web", hosts: keys{a}, password: "present"},
		"an open clone":       {saved: crdt.Spec{ID: open, Name: "open"}, as: "web", hosts: keys{b}, password: "later"},
		"confidential since":  {saved: crdt.Spec{Name: "vault"}, as: "vault", refusal: "vault was confidential"},
		"under another name":  {saved: crdt.Spec{Name: "vault"}, had: "own", as: "plain", password: "own"},
	} {
		p := &RestorePlan{Source: backup.Describe(want.saved, 0), Name: want.as, target: RestoreTarget{On: want.on}}
		if p.Source.Made = p.Source.Made.AddDate(0, 0, -1); want.had != "" {
			p.Source.Secrets = backup.WithPassword(nil, []byte(want.had))
		}
		err := c.planNewInstance(t.Context(), p)
		if (err != nil) != (want.refusal != "") || err != nil && !strings.Contains(err.Error(), want.refusal) {
			t.Errorf("%s: got %v, want %q", name, err, want.refusal)
		} else if got := MapSecrets(p.secrets)[sitepass.SecretName]; err == nil && (string(got) != want.password || !slices.Equal(p.savedSpec().Operators, want.hosts)) {
			t.Errorf("%s: got the password %q and the hosts %v", name, got, p.savedSpec().Operators)
		}
	}

	saved := crdt.Spec{ID: vault, Name: "vault", Operators: keys{a, b}, SSHKeys: []string{"removed"}, Grant: custody.NewGrant(1, true)}
	p := &RestorePlan{Source: backup.Describe(saved, 0), Name: "vault", from: &diskSource{id: vault, epoch: 1, grant: saved.Grant}}
	must(t, n.dial().planConfidentialRestore(t.Context(), p))
	if got := p.savedSpec(); p.grant.Simulated || len(got.SSHKeys) > 0 || !slices.Equal(got.Operators, keys{b}) {
		t.Errorf("another machine restores the confidential instance as %+v with %+v", got, p.grant)
	}
}
