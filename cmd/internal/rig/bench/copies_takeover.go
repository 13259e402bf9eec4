package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// benchTakeoverWithData kills a node that runs the same app twice: with a volume, to which it commits, and
// as an ephemeral app, which has no copies. So both takeovers begin with the same death.
func benchTakeoverWithData(ctx context.Context, e *env) (map[string]float64, error) {
	out := map[string]float64{}
	return out, withSwarm(ctx, e, []string{"--vm-templates", "on"}, func(ctx context.Context, s *swarm) (err error) {
		var packs, ids [2]string
		formfiles := [2]string{sqliteApp(0) + "EPHEMERAL\n", sqliteApp(1)}
		for i, name := range []string{"disposable", "copied"} {
			if packs[i], err = s.buildApp(ctx, formfiles[i]); err != nil {
				return err
			}
			if ids[i], err = s.ship(ctx, packs[i], name); err != nil {
				return err
			}
		}
		if err := s.growToThree(ctx); err != nil {
			return err
		}
		if err := s.nodes[0].awaitCopies(ctx, ids[1], 2); err != nil {
			return err
		}
		const rows = 100
		a := s.openApp(ctx, "copied")
		a.ask("change 64", 0)
		// Both standbys make a template of the copied app, and one of them makes one of the other.
		err = errors.Join(awaitPackTemplates(ctx, s.nodes[1:], packs[0], 1), awaitPackTemplates(ctx, s.nodes[1:], packs[1], 2))
		a.commit(rows)
		a.ask("watch", 0) // it goes on committing
		if err := errors.Join(err, a.close()); err != nil {
			return err
		}
		killed := time.Now()
		if err := s.nodes[0].crash(); err != nil {
			return err
		}
		var took [2]float64
		for i, id := range ids {
			successor, status, err := awaitSuccessor(ctx, s.nodes[1:], id)
			if err != nil {
				return err
			}
			took[i], s.api = status.ReadyAt.Sub(killed).Seconds(), "unix://"+successor.Socket
			e.logf("copies: takeover with %d volumes: the VM starts after %.1f s, and is ready after %.1f s", i, status.StartedAt.Sub(killed).Seconds(), took[i])
		}
		a = s.openApp(ctx, "copied")
		found := a.ask("sql select count(*) from rows", 1)[0]
		if err := a.close(); err != nil {
			return err
		}
		if found < rows {
			return fmt.Errorf("the successor has only %.0f of %d rows", found, rows)
		}
		out["copies-takeover-added"] = took[1] - took[0]
		return nil
	})
}

// awaitPackTemplates waits until so many of the nodes have made a template of a pack.
func awaitPackTemplates(ctx context.Context, nodes []*vmHost, pack string, count int) error {
	return pollUntil(ctx, "the templates of "+pack, func() (bool, error) {
		made := 0
		for _, n := range nodes {
			line, err := n.findLogLine("template made", pack)
			if err != nil {
				return false, err
			}
			if line != "" {
				made++
			}
		}
		return made >= count, nil
	})
}

// awaitSuccessor waits until one of the nodes has the instance ready, from its pack's template.
func awaitSuccessor(ctx context.Context, nodes []*vmHost, id string) (successor *vmHost, s vmspec.Status, err error) {
	err = pollUntil(ctx, "a successor for "+id, func() (_ bool, err error) {
		for _, successor = range nodes {
			if s, err = successor.vmStatus(id); err != nil || s.Ready {
				break
			}
		}
		return s.Ready, err
	})
	if err != nil {
		return nil, s, err
	}
	return successor, s, startedFrom(s, vmspec.PackTemplate)
}
