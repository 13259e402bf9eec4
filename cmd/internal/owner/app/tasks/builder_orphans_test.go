package tasks

import (
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
)

func TestARetryGetsTheCacheOfAKilledBuild(t *testing.T) {
	t.Parallel()
	c := clienttest.NewNode(t).Dial()
	ctx, _ := clienttest.Listen(t)
	node := api.Node{Key: stmt.KeyOf(clienttest.Key(10)), CPUs: 4, Memory: 8 << 30, Disk: 1 << 40}
	start := func(name string) {
		au, err := c.LoadAuthorFor(ctx)
		must(t, err)
		task := guestwire.Task{ID: name, Source: builderSource, Created: time.Now().Unix()}
		_, raws, err := au.Create(appspec.Spec{
			Name: name, Replicas: 1, Operators: []stmt.Key{node.Key},
			Pack: clienttest.SomePack, DiskBytes: builderDisk + minBuilderCache,
			Phase:  appspec.PhaseRunning,
			Env:    map[string]string{guestwire.TaskVariable: task.String()},
			Labels: map[string]string{nodelabel.Tasks: nodelabel.TasksRun},
		})
		must(t, err)
		_, err = c.API().Submit(ctx, raws)
		must(t, err)
	}
	retry := func() builderPlace {
		must(t, stopOrphans(ctx, c))
		au, err := c.LoadAuthorFor(ctx)
		must(t, err)
		where, err := placeBuilder(ctx, c, au, []api.Node{node}, "")
		must(t, err)
		return where
	}
	start("elsewhere") // its form runs on another machine
	unlock := lockBuilder(c, "here")
	start("here")
	if where := retry(); where.idle != nil || len(where.busy) != 2 {
		t.Fatalf("while both forms run: %+v", where)
	}
	unlock(false) // as the kernel does for a killed process
	if where := retry(); where.idle == nil || where.idle.Name != "here" || len(where.busy) != 1 {
		t.Errorf("after one form was killed: %+v", where)
	}
}
