package tasks

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/fogvm/guestwire"
)

func TestTaskOfAnUndoneInstanceRunsTheReleaseThatServes(t *testing.T) {
	r := shiptest.NewReleases(t)
	r.ShipBroken()
	task, err := signTask(t.Context(), r.Client, taskRequest{Instance: r.Instance()}, false)
	must(t, err)
	_, err = r.State.Submit(t.Context(), task.statements...)
	must(t, err)
	if task.spec.Pack != r.First.Pack || r.PasswordOf(task.spec.ID) != "old" {
		t.Errorf("the task has the pack %s and the password %q", task.spec.Pack, r.PasswordOf(task.spec.ID))
	}
}

func TestATaskHasNoCopies(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	n.Join("a", clienttest.NodeKey)
	n.Join("b", clienttest.Key(10))
	c := n.Dial()
	shiptest.Apply(t, c, ship.Request{Pack: clienttest.PutDatabase(t, c, "db", "sync copies=2")})
	task := makeTaskSpec(n.Instances()[0], guestwire.Task{ID: "abcdefgh"}, taskRequest{})
	if task.Replicate != "" || task.Copies != 0 || task.Labels[nodelabel.Copies] != "" {
		t.Errorf("the task has copies: %+v", task)
	}
}
