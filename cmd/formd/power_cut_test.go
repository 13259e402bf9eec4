package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// After a power cut, no node shows the host's replica as running until it has started again.
func TestStatusAfterAPowerCut(t *testing.T) {
	t.Parallel()
	procs := swarm(t, 2)
	host, other := procs[1], procs[0]
	c := newClient(t, host.describe().Network.NetworkID())
	to := c.to(host)
	pack := c.pack("")
	if err := to.FetchPack(t.Context(), pack.String(), api.FetchRequest{}, nil); err != nil {
		t.Fatal(err)
	}
	author := nodetest.NewAuthor(t, c.owner, c.net)
	id, raws, err := author.Create(appspec.Spec{
		Name: "web", Replicas: 1, Operators: []stmt.Key{host.key},
		Pack: pack.String(), VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30,
		Phase: appspec.PhaseRunning,
	})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := to.Submit(t.Context(), raws); err != nil {
		t.Fatal(err)
	}
	var before time.Time
	testwait.UntilNil(t, 60*time.Second, "the replica runs", func() error {
		i, err := other.local.Instance(t.Context(), id)
		if err != nil || i.Status != api.StatusSuccess {
			return fmt.Errorf("%s (%s), %v", i.Status, i.Reason, err)
		}
		before = *i.Replicas[0].StartedAt
		return nil
	})
	host.kill()
	testwait.UntilNil(t, 60*time.Second, "the other node notices the failure", func() error {
		if i, err := other.local.Instance(t.Context(), id); err != nil || i.Status == api.StatusSuccess {
			return fmt.Errorf("%s (%s), %v", i.Status, i.Reason, err)
		}
		return nil
	})
	if err := os.Remove(filepath.Join(host.dir, "data", "run")); err != nil { // it is valid for one boot
		t.Fatal(err)
	}
	host.launch()
	testwait.UntilNil(t, 60*time.Second, "the replica runs again", func() error {
		serve := 0
		for _, p := range procs {
			i, err := p.local.Instance(t.Context(), id)
			if err != nil {
				return err
			}
			anew := false
			for _, r := range i.Replicas {
				anew = r.StartedAt != nil && r.StartedAt.After(before)
				if (r.Ready || r.Phase == string(crdt.ClaimRunning)) && !anew {
					t.Fatalf("%s shows the replica from before the power cut as running: %+v", p.key.Short(), r)
				}
			}
			if i.Status == api.StatusSuccess && !anew {
				t.Fatalf("%s reports %s (%s) before the replica has restarted", p.key.Short(), i.Status, i.Reason)
			}
			if i.Status == api.StatusSuccess {
				serve++
			}
		}
		if serve < len(procs) {
			return errors.New("not yet")
		}
		return nil
	})
}
