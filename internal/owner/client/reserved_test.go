package client

import (
	"testing"

	"github.com/formthefog/formation/internal/protocol/api"
)

func TestUsersCannotEditFacts(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	c, i := n.dial(), n.addInstance("db")
	expect := func(what string, isRefused bool, err error) {
		t.Helper()
		if (err != nil) != isRefused || isRefused && ExitCode(err) != api.ExitUsage {
			t.Errorf("%s: got %v", what, err)
		}
	}
	for word, isRefused := range map[string]bool{"formd.volumes-": true, "formd.volumes=no": true, "formd.copies-": true, "formd.tee-": true, "zone=a": false, "zone-": false} {
		labels, err := ParseEdits("--label", []string{word})
		must(t, err)
		expect(word, isRefused, c.Update(t.Context(), i, Settings{Labels: labels}))
	}
	for word, isRefused := range map[string]bool{"FORM_KEEP_DISK-": true, "FORM_PROJECT=shop": true, "FORMATION_VOLUMES-": true, "FORMATION_TASK=x": true, "FORMATION_PID1=1": false, "FORM_ID=1": false} {
		_, err := ParseEdits("--env", []string{word})
		expect(word, isRefused, err)
	}
	for name, isRefused := range map[string]bool{"formation.env.0": true, "formation.files.0123456789abcdef.0": true, "formation.backups": true, "formation.conf": false} {
		_, err := c.SetSecret(t.Context(), i, name, []byte("x"), nil)
		expect(name, isRefused, err)
	}
	expect("a file among the variables", true, ShipRequest{Secrets: []Secret{{Name: "formation.env.0"}}}.Check())
}
