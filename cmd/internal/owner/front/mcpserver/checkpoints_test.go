package mcpserver

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

func TestThePersonLearnsWhichReplicasGetNoCheckpoint(t *testing.T) {
	for _, c := range []struct {
		phases, disk string
		rights       client.Rights
		saved        int
		want         string
	}{
		{"unhealthy", api.DiskInUse, client.OwnersRights, 1, "A checkpoint is made first"},
		{"stopped", api.DiskInUse, client.OwnersRights, 1, "A checkpoint is made first"},
		{"running", api.DiskInUse, client.RightsOf("deploy:db"), 0, "key may not make one"},
		{"failed", api.DiskInUse, client.OwnersRights, 0, "No checkpoint is made of db/0,"},
		{"running running", api.DiskInUse, client.OwnersRights, 0, "no replica has reported data"},
		{"stopped failed running", api.DiskVolumes, client.OwnersRights, 2, "nothing changes. No checkpoint is made of db/1,"},
	} {
		i, survey := api.Instance{Name: "db"}, client.DiskSurvey{}
		for slot, phase := range strings.Fields(c.phases) {
			i.Desired.Replicas++
			i.Replicas = append(i.Replicas, api.Replica{Slot: slot, Phase: phase})
			survey.Disks = append(survey.Disks, client.NodeDisk{Slot: slot, State: c.disk, HasData: true})
		}
		if replicas, got := planCheckpoint(i, survey, c.rights); len(replicas) != c.saved || !strings.Contains(got, c.want) {
			t.Errorf("%s: %d replicas, %q", c.phases, len(replicas), got)
		}
	}
}

func TestEachSeriesKeepsItsOwnCheckpoints(t *testing.T) {
	now := time.Date(2030, 1, 2, 12, 0, 0, 0, time.UTC)
	names := []string{"mine", "agent-mine"}
	for _, hours := range []time.Duration{30, 5, 3, 2, 1} {
		stamp := now.Add(-hours * time.Hour).Format(stampLayout)
		names = append(names, aiAgentPrefix+stamp, execPrefix+stamp)
	}
	for prefix, want := range map[string]string{
		aiAgentPrefix: "[agent-20300101-060000.000 agent-20300102-070000.000]",
		execPrefix:    "[agent-exec-20300101-060000.000 agent-exec-20300102-090000.000]",
	} {
		if got := fmt.Sprint(surplusOf(prefix, names, now)); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
