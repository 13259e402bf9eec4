package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
)

// Volumes come to rest after a minute without writes.
const volumesSettle, volumesWindow = 70 * time.Second, time.Minute

type idleCost struct{ bytes, cpu float64 }

func benchIdleVolumes(ctx context.Context, e *env) (map[string]float64, error) {
	counts, values := []int{100}, map[string]float64{}
	if e.Wanted.MatchString("idle-volumes-cpu-ratio") {
		counts = append(counts, 20, 200)
	}
	ours, err := measureIdleVolumes(ctx, *e, "", counts...)
	if err != nil {
		return nil, err
	}
	if many, ok := ours[200]; ok {
		values["idle-volumes-cpu-ratio"] = many.cpu / ours[20].cpu
	}
	if !e.Wanted.MatchString("idle-volumes-traffic-ratio") {
		return values, nil
	}
	released, err := measureIdleVolumes(ctx, *e, comparedRelease, 100)
	if err == nil {
		values["idle-volumes-traffic-ratio"] = ours[100].bytes / released[100].bytes
	}
	return values, err
}

// measureIdleVolumes fills three nodes with fake VMs, whose volumes have real copies.
func measureIdleVolumes(ctx context.Context, outer env, commit string, counts ...int) (map[int]idleCost, error) {
	return withCleanups(outer, func(e *env) (_ map[int]idleCost, err error) {
		e.NetNS, err = addNamespace(ctx, e)
		if err := errors.Join(err, e.usePrograms(ctx, commit)); err != nil {
			return nil, err
		}
		costs := map[int]idleCost{}
		return costs, withSwarm(ctx, e, []string{"--vm-driver", "fake", "--cpus", "256", "--memory", "256G", "--disk", "4096G"},
			func(ctx context.Context, s *swarm) error {
				pack, err := s.buildApp(ctx, idleApp+"VOLUME /data 1G\n")
				err = errors.Join(err, s.growToThree(ctx))
				var ships errgroup.Group
				ships.SetLimit(20) // the nodes then handle many changes at once
				for n := 1; n <= slices.Max(counts) && err == nil; n++ {
					ships.Go(func() error {
						_, err := s.runForm(ctx, "ship", pack, "--name", fmt.Sprint("app", n), "--replicas", "1", "--wait=") // --no-wait, for both releases
						return err
					})
					if n > 1 && !slices.Contains(counts, n) { // the first ship uploads the pack
						continue
					}
					if err = ships.Wait(); err == nil && n > 1 {
						costs[n], err = s.measureIdleCost(ctx, n)
						e.logf("%s: %d volumes cost all nodes %.1f kB/s, and %.1f %% of a core", filepath.Base(e.Bin), n, costs[n].bytes/1e3, costs[n].cpu*100)
					}
				}
				return err
			})
	})
}

func (s *swarm) measureIdleCost(ctx context.Context, instances int) (idleCost, error) {
	isUnprotected := func(i api.Instance) bool { return len(i.Replicas) != 1 || countInStep(i.Replicas[0]) != 2 }
	err := pollUntil(ctx, "all copies", func() (bool, error) {
		all, err := s.nodes[0].client.Instances(ctx, nil)
		return len(slices.DeleteFunc(all, isUnprotected)) == instances, errors.Join(err, sleepContext(ctx, time.Second))
	})
	node, procErr := procfs.NewProc(s.nodes[0].Process.Pid)
	if err := errors.Join(err, procErr, sleepContext(ctx, volumesSettle)); err != nil {
		return idleCost{}, err
	}
	before, beforeErr := node.NetDev()
	used, err := s.hostTime(func() error { return sleepContext(ctx, volumesWindow) })
	after, afterErr := node.NetDev()
	seconds := volumesWindow.Seconds()
	return idleCost{float64(after["lo"].TxBytes-before["lo"].TxBytes) / seconds, used.Seconds() / seconds}, errors.Join(beforeErr, err, afterErr)
}

func countInStep(r api.Replica) int {
	return len(slices.DeleteFunc(slices.Clone(r.Copies), func(c api.Copy) bool { return c.State != crdt.CopyInStep }))
}
