package client

import (
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/owndomain"
	"github.com/formthefog/formation/cmd/internal/sitepass"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/custody"
	"github.com/formthefog/formation/internal/domain"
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
