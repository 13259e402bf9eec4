package terms

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/crdt/stmt"
)

// A node stores its operators' packs even if it runs only other owners' instances.
func TestOperatorsPacksAreAccepted(t *testing.T) {
	mine, other, stranger := stmt.KeyOf(nodetest.NewKey(t)), stmt.KeyOf(nodetest.NewKey(t)), stmt.KeyOf(nodetest.NewKey(t))
	a := &Terms{operators: []stmt.Key{mine}}
	a.Accept.Owners = []stmt.Key{other}
	for _, tt := range []struct {
		name          string
		owner         stmt.Key
		runs, isTaken bool
	}{{"operator", mine, false, true}, {"accepted owner", other, true, true}, {"stranger", stranger, false, false}} {
		if a.AcceptsInstancesOf(tt.owner) != tt.runs || a.AcceptsPacksOf(tt.owner) != tt.isTaken {
			t.Errorf("%s: runs %v, takes %v", tt.name, a.AcceptsInstancesOf(tt.owner), a.AcceptsPacksOf(tt.owner))
		}
	}
}
