package ship_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/owndomain"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/internal/domain"
)

func TestAShipInheritsFromTheDeletedInstanceOfItsNameOrDomain(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, host := n.Dial(), []stmt.Key{stmt.KeyOf(clienttest.NodeKey)}
	must(t, n.State.SetNode(t.Context(), crdt.Node{Addrs: n.Addrs, Total: crdt.Resources{CPUs: 8, Memory: 1 << 36, Disk: 1 << 40}, Labels: map[string]string{
		nodelabel.Hosts: nodelabel.HostsNamed, sitepass.Label: sitepass.Checked, nodelabel.Features: nodelabel.OwnFeatures,
	}}))
	file := func(host string) owndomain.Edit {
		return owndomain.Edit{HasFile: true, File: []domain.Rule{{Host: host, Port: 80}}}
	}
	pack := clienttest.PutPack(t, c, "one")
	secret, err := ship.SitePasswordSecret("tulip-field-42")
	must(t, err)
	shiptest.Apply(t, c, ship.Request{Pack: pack, Name: "web", Domains: file("web.test"), Secrets: []edit.Secret{secret}, On: ship.HostsOf(host)})
	web := n.Instances()[0].ID
	shiptest.Apply(t, c, ship.Request{Pack: pack, Name: "open", Domains: file("open.test")})
	au, err := c.LoadAuthor(t.Context())
	must(t, err)
	vault, raws, err := au.Create(appspec.Spec{
		Name: "vault", Grant: custody.NewGrant(1, true),
		Pack:    clienttest.SomePack,
		Domains: []string{"vault.test"},
	})
	must(t, err)
	_, err = c.API().Submit(t.Context(), raws)
	must(t, err)
	_, err = lifecycle.Delete(t.Context(), c, api.Instance{ID: web}, api.Instance{ID: vault})
	must(t, err)

	for _, want := range []struct {
		ship.Request
		hasPassword bool
		hosts       []stmt.Key
		refusal     string
	}{
		{ship.Request{Name: "web"}, true, host, ""},
		{ship.Request{Name: "web", On: client.Hosts{client.AnyHost}}, true, nil, ""},
		{ship.Request{Name: "next", Domains: file("web.test")}, true, host, ""},
		{ship.Request{Name: "next", Domains: file("next.test")}, false, nil, ""},
		{ship.Request{Name: "open", Domains: file("web.test")}, false, nil, "lock its open site"},
		{ship.Request{Name: "open", Predecessors: []ship.Predecessor{{ID: web}}}, false, nil, "would run on others"},
		{ship.Request{Name: "vault"}, false, nil, "vault was confidential"},
		{ship.Request{Name: "next", Domains: file("vault.test")}, false, nil, "vault was confidential"},
	} {
		want.Pack = pack
		p, err := ship.NewPlan(t.Context(), c, want.Request)
		if (err != nil) != (want.refusal != "") || err != nil && !strings.Contains(err.Error(), want.refusal) {
			t.Errorf("%s with %v: got %v, want %q", want.Name, want.Domains.File, err, want.refusal)
		} else if err == nil && (p.HasSecrets() != want.hasPassword || (p.After.Labels[sitepass.Label] != "") != want.hasPassword || !slices.Equal(p.After.Operators, want.hosts)) {
			t.Errorf("%s with %v: got %+v", want.Name, want.Domains.File, p.After)
		}
	}
}
