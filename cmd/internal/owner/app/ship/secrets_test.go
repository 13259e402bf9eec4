package ship

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/crdt"
)

func TestEmptyEnvironmentRemovesTheBundle(t *testing.T) {
	t.Parallel()
	none, err := BundleVariables(nil)
	have := []crdt.Secret{{Name: "OWN", Env: true}, {Name: "formation.env.0", Env: true}, {Name: "formation.env.1", Env: true}}
	if gone := edit.ObsoleteSecrets(have, none); err != nil || len(gone) != 2 || none[0].IsCurrent(have, clienttest.OwnerKey) || !none[0].IsCurrent(nil, clienttest.OwnerKey) {
		t.Errorf("an empty environment makes %v obsolete (%v), want the bundle's 2 parts", gone, err)
	}
}
