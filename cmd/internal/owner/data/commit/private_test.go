package commit

import (
	"fmt"
	"testing"

	"github.com/formthefog/formation/crdt"
	storerun "github.com/formthefog/formation/store/run"
)

func TestOldestArchivesMakeRoomWhole(t *testing.T) {
	id := func(age int) string { return fmt.Sprintf("%016x", age) }
	have := []crdt.Secret{{Name: "mine"}}
	for age := range 4 {
		for part := range 8 {
			have = append(have, crdt.Secret{Name: storerun.PrivateSecret(id(age), part), SetAt: int64(100 - age)})
		}
	}
	removed := map[string]int{}
	for _, s := range outdatedArchives(have, 1, id(3)) { // the oldest one runs
		removed[storerun.PrivateArchiveOf(s.Name)]++
	}
	if len(removed) != 1 || removed[id(2)] != 8 {
		t.Errorf("removed: %v", removed)
	}
}
