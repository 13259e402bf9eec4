package checkpoints

import (
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
)

func TestOnlyThePortsOfAReleaseDecideWhetherItOpensOne(t *testing.T) {
	spec := func(port string, isPrivate bool) appspec.Spec {
		return appspec.Spec{Expose: []string{port}, Private: isPrivate}
	}
	for _, isPrivate := range []bool{false, true} {
		if OpensPort(spec("80/tcp public", isPrivate), spec("80/tcp public", !isPrivate)) {
			t.Errorf("private now: %v; the same public port counts as opened", isPrivate)
		}
		if !OpensPort(spec("80/tcp", isPrivate), spec("80/tcp public", !isPrivate)) {
			t.Errorf("private now: %v; a port that the owner has closed would return unasked", isPrivate)
		}
	}
}
