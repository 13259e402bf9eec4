package lifecycle_test

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
)

func TestThePlanOfADeletionFollowsWhatTheNodeReports(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	n.Join("a", clienttest.NodeKey)
	id, c := n.AddInstance("web").ID, n.Dial()
	n.RunReplica(id)
	disk, volumes := api.Disk{State: api.DiskInUse, HasData: true, Used: 3 << 20}, api.Disk{State: api.DiskVolumes, HasData: true}
	for want, disks := range map[string][]api.Disk{
		"a sets the disk (3 MiB) of web/0 aside for seven days":  {disk},
		"a sets the volumes and the disk (3 MiB) of web/0 aside": {disk, volumes},
		"a sets the volumes of web/0 aside":                      {{State: api.DiskInUse}, volumes},
		"web/0 has no data that a would keep":                    {{State: api.DiskInUse}},
	} {
		n.DiskList.Store(disks)
		ctx, heard := clienttest.Listen(t)
		err := lifecycle.PlanDelete(ctx, c, n.Instance(c, id))
		if got := strings.Join(heard.Texts(progress.TypeNote), "\n"); err != nil || !strings.Contains(got, want) {
			t.Errorf("got %q, %v; want %q", got, err, want)
		}
	}
}

func TestAPlanWarnsOfTheDataOfReplicasThatEnd(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	near, far := n.Join("a", clienttest.NodeKey), n.Join("b", clienttest.Key(10))
	id, c := n.AddInstance("web").ID, n.Dial()
	if err := lifecycle.Scale(t.Context(), c, n.Instance(c, id), 3); err != nil {
		t.Fatal(err)
	}
	near.Publish(id, crdt.Claim{Slot: 1, Phase: crdt.ClaimRunning, Ready: true})
	far.Publish(id, crdt.Claim{Slot: 2, Phase: crdt.ClaimRunning, Ready: true})
	n.DiskList.Store([]api.Disk{{Slot: 1, State: api.DiskInUse, HasData: true}})
	const silent = "b does not tell which data web/2 has there"
	for replicas, want := range map[int]string{4: "", 2: silent, 1: "a sets the disk of web/1 aside for seven days, and then erases that data\n" + silent} {
		ctx, heard := clienttest.Listen(t)
		err := lifecycle.PlanScale(ctx, c, n.Instance(c, id), replicas, false)
		if got := strings.Join(heard.Texts(progress.TypeWarning), "\n"); err != nil || got != want {
			t.Errorf("to %d: got %q, %v; want %q", replicas, got, err, want)
		}
	}
}
