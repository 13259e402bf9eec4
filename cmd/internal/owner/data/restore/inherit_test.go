package restore

import (
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
)

func TestARestoreGetsTheLaterProtection(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, a, b := n.Dial(), stmt.Key{1}, stmt.Key{2}
	create := func(s appspec.Spec, password string, isDeleted bool) string {
		au, err := c.LoadAuthor(t.Context())
		must(t, err)
		s.Pack = clienttest.SomePack
		id, raws, err := au.Create(s)
		must(t, err)
		if password != "" {
			more, err := edit.SignSecrets(t.Context(), c, au, id, true, []edit.Secret{{Name: sitepass.SecretName, Value: []byte(password)}})
			must(t, err)
			raws = append(raws, more...)
		}
		_, err = c.API().Submit(t.Context(), raws)
		must(t, err)
		if isDeleted {
			must(t, edit.DeleteWith(t.Context(), c, au, id))
		}
		return id
	}
	type keys = []stmt.Key
	web := create(appspec.Spec{Name: "web", Operators: keys{b}, Domains: []string{"web.test"}}, "later", true)
	live := create(appspec.Spec{Name: "live", Operators: keys{a}}, "present", false)
	open := create(appspec.Spec{Name: "open"}, "", false)
	vault := create(appspec.Spec{Name: "vault", Operators: keys{b}, Grant: custody.NewGrant(1, false)}, "", true)

	for name, want := range map[string]struct {
		saved             appspec.Spec
		had, as           string
		on                client.Hosts
		hosts             keys
		password, refusal string
	}{
		"added later": {saved: appspec.Spec{ID: web, Policy: appspec.Policy{Name: "web"}}, as: "web", hosts: keys{b}, password: "later"},
		"changed later": {saved: appspec.Spec{
			ID:     web,
			Policy: appspec.Policy{Name: "web", Operators: keys{a}},
		}, had: "leaked", as: "copy", hosts: keys{b}, password: "later"},
		"of a present app": {saved: appspec.Spec{
			ID:     live,
			Policy: appspec.Policy{Name: "live"},
		}, had: "leaked", as: "copy", hosts: keys{a}, password: "present"},
		"narrowed by an heir": {saved: appspec.Spec{
			Policy: appspec.Policy{Name: "web", Operators: keys{a, b}},
		}, had: "leaked", as: "web", hosts: keys{b}, password: "later"},
		"an heir elsewhere": {saved: appspec.Spec{Policy: appspec.Policy{Name: "web", Operators: keys{a}}}, as: "web", refusal: "later hosts"},
		"with --on": {saved: appspec.Spec{
			Policy: appspec.Policy{Name: "web", Operators: keys{a}},
		}, as: "web", on: ship.HostsOf(keys{a}), hosts: keys{a}, password: "later"},
		"by a domain": {saved: appspec.Spec{
			Policy:  appspec.Policy{Name: "old"},
			Domains: []string{"web.test"},
		}, as: "old", hosts: keys{b}, password: "later"},
		"a protected clone": {saved: appspec.Spec{
			ID:     live,
			Policy: appspec.Policy{Name: "live", Operators: keys{a}},
		}, had: "present", as: "web", hosts: keys{a}, password: "present"},
		"an open clone":      {saved: appspec.Spec{ID: open, Policy: appspec.Policy{Name: "open"}}, as: "web", hosts: keys{b}, password: "later"},
		"confidential since": {saved: appspec.Spec{Policy: appspec.Policy{Name: "vault"}}, as: "vault", refusal: "vault was confidential"},
		"under another name": {saved: appspec.Spec{Policy: appspec.Policy{Name: "vault"}}, had: "own", as: "plain", password: "own"},
	} {
		p := &Plan{Source: backup.Describe(want.saved, 0), Name: want.as, target: Target{On: want.on}}
		p.Source.Made = p.Source.Made.AddDate(0, 0, -1)
		if want.had != "" {
			p.Source.Secrets = backup.WithPassword(nil, []byte(want.had))
		}
		err := planNewInstance(t.Context(), c, p)
		if (err != nil) != (want.refusal != "") || err != nil && !strings.Contains(err.Error(), want.refusal) {
			t.Errorf("%s: got %v, want %q", name, err, want.refusal)
		} else if got := edit.MapSecrets(p.secrets)[sitepass.SecretName]; err == nil && (string(got) != want.password || !slices.Equal(p.savedSpec().Operators, want.hosts)) {
			t.Errorf("%s: got the password %q and the hosts %v", name, got, p.savedSpec().Operators)
		}
	}

	saved := appspec.Spec{ID: vault, Name: "vault", Operators: keys{a, b}, SSHKeys: []string{"removed"}, Grant: custody.NewGrant(1, true)}
	p := &Plan{Source: backup.Describe(saved, 0), Name: "vault", from: &diskSource{id: vault, epoch: 1, grant: saved.Grant}}
	must(t, planConfidentialRestore(t.Context(), n.Dial(), p))
	if got := p.savedSpec(); p.grant.Simulated || len(got.SSHKeys) > 0 || !slices.Equal(got.Operators, keys{b}) {
		t.Errorf("another machine restores the confidential instance as %+v with %+v", got, p.grant)
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
