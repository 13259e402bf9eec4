package edit_test

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

func TestUsersCannotEditFacts(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, i := n.Dial(), n.AddInstance("db")
	expect := func(what string, isRefused bool, err error) {
		t.Helper()
		if (err != nil) != isRefused || isRefused && client.ExitCode(err) != api.ExitUsage {
			t.Errorf("%s: got %v", what, err)
		}
	}
	for word, isRefused := range map[string]bool{"formd.volumes-": true, "formd.volumes=no": true, "formd.copies-": true, "formd.tee-": true, "zone=a": false, "zone-": false} {
		labels, err := ship.ParseEdits("--label", []string{word})
		must(t, err)
		expect(word, isRefused, ship.Update(t.Context(), c, i, ship.Settings{Labels: labels}))
	}
	for word, isRefused := range map[string]bool{"FORM_KEEP_DISK-": true, "FORM_PROJECT=shop": true, "FORMATION_VOLUMES-": true, "FORMATION_TASK=x": true, "FORMATION_PID1=1": false, "FORM_ID=1": false} {
		_, err := ship.ParseEdits("--env", []string{word})
		expect(word, isRefused, err)
	}
	for name, isRefused := range map[string]bool{"formation.env.0": true, "formation.files.0123456789abcdef.0": true, "formation.backups": true, "formation.conf": false} {
		_, err := secrets.Set(t.Context(), c, i, name, []byte("x"), nil)
		expect(name, isRefused, err)
	}
	expect("a file among the variables", true, ship.Request{Secrets: []edit.Secret{{Name: "formation.env.0"}}}.Check())
}
