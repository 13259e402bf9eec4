package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// errFound stops the reading of a history.
var errFound = errors.New("told")

// The main path on three real processes: a pack is shipped, and replicas run on two nodes. A killed
// node's replica returns on the third, and the restarted node stops its surplus.
func TestShipKillReturn(t *testing.T) {
	t.Parallel()
	procs := swarm(t, 3)
	byKey := map[stmt.Key]*proc{}
	for _, p := range procs {
		byKey[p.key] = p
	}
	ctx := context.Background()
	c := newClient(t, procs[1].describe().Network.NetworkID())
	target := c.to(procs[1])
	packID := c.pack("")
	if err := target.FetchPack(ctx, packID.String(), api.FetchRequest{}, nil); err != nil {
		t.Fatalf("fetch: %v", err)
	}
	author := nodetest.NewAuthor(t, c.owner, c.net)
	id, raws, err := author.Create(appspec.Spec{
		Name: "web", Replicas: 2,
		Pack: packID.String(), VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30,
		Phase: appspec.PhaseRunning,
	})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := target.Submit(ctx, raws); err != nil {
		t.Fatalf("submit: %v", err)
	}
	running := func(from *proc) api.Instance {
		t.Helper()
		var inst api.Instance
		testwait.UntilNil(t, 60*time.Second, "two replicas", func() (err error) {
			if inst, err = from.local.Instance(ctx, id); err != nil {
				return err
			}
			if inst.Status != api.StatusSuccess || len(inst.Replicas) != 2 {
				return fmt.Errorf("%s (%s), %+v", inst.Status, inst.Reason, inst.Replicas)
			}
			return nil
		})
		return inst
	}
	inst := running(procs[1])
	if inst.Replicas[0].Node == inst.Replicas[1].Node {
		t.Fatalf("two replicas on one node: %+v", inst.Replicas)
	}
	for _, r := range inst.Replicas {
		host := byKey[r.Node]
		c.to(host)
		answer, err := c.get(host, id, r.Slot, 80)
		if err != nil || !strings.Contains(answer, fmt.Sprintf("hello from %s-%d", id, r.Slot)) {
			t.Errorf("replica %d answers %q, %v", r.Slot, answer, err)
		}
	}
	testwait.UntilNil(t, 30*time.Second, "the swarm stores the pack", func() error {
		h, err := procs[0].local.Holders(ctx, packID.String())
		if err != nil || len(h.Nodes) < h.Wanted || h.Wanted != 3 {
			return fmt.Errorf("%+v, %v", h, err)
		}
		return nil
	})

	victim := byKey[inst.Replicas[0].Node]
	var witness *proc
	for _, p := range procs {
		if p != victim {
			witness = p
		}
	}
	victim.kill()
	testwait.UntilNil(t, 60*time.Second, "takeover", func() error {
		now, err := witness.local.Instance(ctx, id)
		if err != nil {
			return err
		}
		for _, r := range now.Replicas {
			if r.Node == victim.key || !r.Ready {
				return fmt.Errorf("%s (%s), %+v", now.Status, now.Reason, now.Replicas)
			}
		}
		if len(now.Replicas) != 2 {
			return fmt.Errorf("%d replicas", len(now.Replicas))
		}
		return nil
	})
	running(witness)

	victim.start()
	testwait.UntilNil(t, 60*time.Second, "the surplus replica stops after the node returned", func() error {
		s, err := victim.local.Status(ctx)
		if err != nil || s.Local != 0 || s.Replicas["running"] != 2 || len(s.Replicas) != 1 {
			return fmt.Errorf("%+v, %v", s, err)
		}
		return nil
	})

	// The surviving nodes have recorded what happened and why, and the owner can read it.
	for _, want := range []struct{ who, kind, text string }{
		{"others", "took-over", victim.key.Short() + " had not answered for "},
		{"others", "node-dead", victim.key.Short() + " does not answer"},
		{"others", "node-alive", victim.key.Short() + " answers again, after "},
		{"victim", "formd-stopped", "did not shut down cleanly"},
		{"victim", "trimmed", "stopped a surplus replica web/0, which "},
	} {
		testwait.UntilNil(t, 10*time.Second, want.text, func() error {
			var told []string
			for _, p := range procs {
				if (p == victim) != (want.who == "victim") {
					continue
				}
				if err := c.to(p).History(ctx, api.HistoryOptions{}, func(e history.PastEvent) error {
					told = append(told, e.Text)
					if e.Kind == want.kind && strings.Contains(e.Text, want.text) {
						return errFound
					}
					return nil
				}); errors.Is(err, errFound) {
					return nil
				} else if err != nil {
					return err
				}
			}
			return fmt.Errorf("the events were\n%s", strings.Join(told, "\n"))
		})
	}

	// Another owner's session must not reach the guest.
	stranger := newClient(t, c.net)
	host := byKey[running(witness).Replicas[1].Node]
	stranger.to(host)
	if _, err := stranger.get(host, id, 1, 80); api.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("a stranger's proxy: %v, want exit %d", err, api.ExitNotAllowed)
	}

	raws, err = author.Delete(id)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.to(witness).Submit(ctx, raws); err != nil { // target may be the one that was killed
		t.Fatalf("delete: %v", err)
	}
	for _, p := range procs {
		testwait.UntilNil(t, 30*time.Second, "nothing of the deleted instance is left", func() error {
			s, err := p.local.Status(ctx)
			if err != nil || s.Local != 0 || len(s.Replicas) != 0 {
				return fmt.Errorf("%+v, %v", s, err)
			}
			return nil
		})
	}
	for _, p := range procs {
		if code := p.terminate(); code != api.ExitOK {
			t.Errorf("SIGTERM: exit %d\n%s", code, p.stderr)
		}
	}
}
