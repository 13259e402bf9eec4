package client_test

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/owner/client/clienttest"
	"github.com/formthefog/formation/internal/protocol/api"
)

func TestSurveyAsksForTheFeatureBeforeTheDisks(t *testing.T) {
	n := clienttest.NewNode(t)
	c, i := n.Dial(), n.AddInstance("web")
	i.Replicas = []api.Replica{{Node: stmt.KeyOf(clienttest.NodeKey)}}
	n.RunReplica(i.ID)
	if s, err := c.SurveyDisks(t.Context(), i, false, time.Minute); err != nil || len(s.Disks) != 1 || len(s.Outdated) != 0 {
		t.Errorf("a current node gives %+v, %v", s, err)
	}
	n.Featureless.Store(true)
	if s, err := c.SurveyDisks(t.Context(), i, false, time.Minute); err != nil || len(s.Disks) != 0 || len(s.Outdated) != 1 || n.Requests("/disks") != 1 {
		t.Errorf("a node without features gives %+v, %v, after %d requests for disks in all", s, err, n.Requests("/disks"))
	}
}
