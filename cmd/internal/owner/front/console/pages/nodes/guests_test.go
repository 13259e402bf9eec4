package nodes

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/fleet/usage"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestACopyReservesDisk(t *testing.T) {
	holder, standby := stmt.Key{1}, stmt.Key{2}
	copies := []api.Copy{{Node: standby}}
	loads := []usage.NodeLoad{{Node: standby, Instance: "db", State: api.LoadStandby, Load: api.Load{StandbyBytes: 5}}}
	for name, replicas := range map[string][]api.Replica{"with a holder": {{Node: holder, Copies: copies}}, "while no node has the replica": nil} {
		db := api.Instance{ID: "db", Replicas: replicas, Protection: []api.Protection{{Holder: holder, Copies: copies}}}
		db.Spec.DiskBytes = 1 << 30
		if got := addLoads(guestsOn(standby, []api.Instance{db}), loads); len(got) != 1 || got[0].Disk != 1<<30 || got[0].Load.StandbyBytes != 5 {
			t.Errorf("%s, the standby has %+v", name, got)
		}
	}
}
