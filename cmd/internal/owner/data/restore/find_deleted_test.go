package restore

import (
	"fmt"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestARestorePrefersTheLastHoldersVolumes(t *testing.T) {
	holder := func(epoch, write uint64) api.LeftVolumes {
		return api.LeftVolumes{ID: "db-0", Epoch: epoch, Write: write}
	}
	standby := func(epoch, write uint64) api.LeftVolumes {
		return api.LeftVolumes{ID: "db-0", Epoch: epoch, Write: write, Standby: true}
	}
	for name, one := range map[string]struct {
		found []api.LeftVolumes
		want  string // each entry's place in found, and whether it may be older
	}{
		"the holder and its standbys":       {[]api.LeftVolumes{standby(2, 9), holder(2, 8), standby(2, 9)}, "[1 false]"},
		"only standbys":                     {[]api.LeftVolumes{standby(2, 3), standby(2, 9), standby(1, 20)}, "[1 true]"},
		"a former holder and the last one":  {[]api.LeftVolumes{holder(1, 50), holder(2, 1)}, "[1 false]"},
		"a former holder and a standby":     {[]api.LeftVolumes{holder(1, 50), standby(2, 1)}, "[1 true]"},
		"a standby from an earlier origin":  {[]api.LeftVolumes{standby(2, 1), {ID: "db-0", Origin: 5, Epoch: 1}}, "[1 false]"},
		"another replica is no better copy": {[]api.LeftVolumes{standby(2, 1), {ID: "db-1", Epoch: 3}}, "[0 true 1 false]"},
	} {
		var list []deletedVolumes
		for n, v := range one.found {
			list = append(list, deletedVolumes{node: stmt.Key{byte(n)}, LeftVolumes: v})
		}
		var got []any
		for _, v := range keepBestCopies(list) {
			got = append(got, v.node[0], v.mayBeOlder)
		}
		if fmt.Sprint(got) != one.want {
			t.Errorf("%s: got %v, want %s", name, got, one.want)
		}
	}
}
