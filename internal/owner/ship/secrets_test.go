package ship

import (
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/owner/client/clienttest"
	"github.com/formthefog/formation/internal/owner/edit"
)

func TestEmptyEnvironmentRemovesTheBundle(t *testing.T) {
	t.Parallel()
	none, err := BundleVariables(nil)
	have := []crdt.Secret{{Name: "OWN", Env: true}, {Name: "formation.env.0", Env: true}, {Name: "formation.env.1", Env: true}}
	if gone := edit.ObsoleteSecrets(have, none); err != nil || len(gone) != 2 || none[0].IsCurrent(have, clienttest.OwnerKey) || !none[0].IsCurrent(nil, clienttest.OwnerKey) {
		t.Errorf("an empty environment makes %v obsolete (%v), want the bundle's 2 parts", gone, err)
	}
}
