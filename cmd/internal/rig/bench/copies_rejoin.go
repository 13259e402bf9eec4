package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// rejoinCost has the medians of the rejoins at one size of the volume.
type rejoinCost struct{ seconds, bytes, holderMiB, standbyMiB float64 }

// benchRejoin compares a volume of 100 GiB with one of 10 GiB. A node offers only space that is free, so
// the nodes get a large file system in a sparse file.
func benchRejoin(ctx context.Context, e *env) (map[string]float64, error) {
	roomy, image := *e, filepath.Join(e.Dir, "image")
	roomy.Dir = filepath.Join(e.Dir, "mnt")
	if err := errors.Join(os.Mkdir(roomy.Dir, 0o700),
		runIn(ctx, ".", "mkfs.ext4", "-q", "-T", "largefile", "-E", "lazy_itable_init=1,lazy_journal_init=1", image, "1T")); err != nil {
		return nil, err
	}
	if err := runIn(ctx, ".", "mount", "-o", "loop,noinit_itable", image, roomy.Dir); err != nil {
		return nil, err
	}
	e.atEnd(func() error { return runIn(context.Background(), ".", "umount", "--lazy", roomy.Dir) })
	var costs [2]rejoinCost
	for i, gibibytes := range []int{10, 100} {
		own := roomy
		own.Dir = filepath.Join(roomy.Dir, fmt.Sprint(gibibytes))
		if err := withSwarm(ctx, &own, append([]string{"--disk", "200G"}, withoutTemplates...), func(ctx context.Context, s *swarm) (err error) {
			costs[i], err = measureRejoins(ctx, s, gibibytes)
			return err
		}); err != nil {
			return nil, err
		}
	}
	small, large := costs[0], costs[1]
	return map[string]float64{
		"copies-rejoin-time-ratio":  large.seconds / small.seconds,
		"copies-rejoin-bytes-ratio": large.bytes / small.bytes,
		"copies-memory-ratio":       max(large.holderMiB/small.holderMiB, large.standbyMiB/small.standbyMiB),
	}, nil
}

// measureRejoins kills a standby several times, changes 64 MiB, and starts the standby again.
func measureRejoins(ctx context.Context, s *swarm, gibibytes int) (_ rejoinCost, err error) {
	id, err := shipUsedVolume(ctx, s, gibibytes)
	if err != nil {
		return rejoinCost{}, err
	}
	holder, a := s.nodes[0], s.openApp(ctx, "copied")
	defer func() { err = errors.Join(err, a.close()) }()
	var seconds, bytes, holderMiB, standbyMiB []float64
	for range 5 {
		standby := s.nodes[2]
		s.nodes[2] = nil
		if err := errors.Join(standby.crash(), standby.terminate(), holder.awaitCopies(ctx, id, 1)); err != nil {
			return rejoinCost{}, err
		}
		a.ask("change 64", 0)
		start := time.Now()
		if err := s.startNode(ctx, s.e, 2); err != nil {
			return rejoinCost{}, err
		}
		if err := holder.awaitCopies(ctx, id, 2); err != nil {
			return rejoinCost{}, err
		}
		seconds = append(seconds, time.Since(start).Seconds())
		received, trafficErr := s.nodes[2].traffic(ctx, "received")
		vm, statusErr := holder.vmStatus(id)
		shim, shimErr := statusMiB(vm.ShimPID, "RssAnon")
		daemon, daemonErr := statusMiB(s.nodes[2].Process.Pid, "RssAnon")
		if err := errors.Join(trafficErr, statusErr, shimErr, daemonErr); err != nil {
			return rejoinCost{}, err
		}
		bytes, holderMiB, standbyMiB = append(bytes, received), append(holderMiB, shim), append(standbyMiB, daemon)
	}
	s.e.logf("copies: rejoins at %d GiB: %.2f s, %.0f bytes; memory of the holder's shim %.1f MiB, of the standby's formd %.1f MiB",
		gibibytes, seconds, bytes, holderMiB, standbyMiB)
	return rejoinCost{median(seconds), median(bytes), median(holderMiB), median(standbyMiB)}, nil
}

// shipUsedVolume starts the instance "copied" with two standbys. Nine tenths of its volume have some data
// in every extent, so that no shortcut for empty disks applies.
func shipUsedVolume(ctx context.Context, s *swarm, gibibytes int) (string, error) {
	pack, err := s.buildApp(ctx, sqliteApp(gibibytes))
	if err != nil {
		return "", err
	}
	id, err := s.ship(ctx, pack, "copied")
	if err != nil {
		return "", err
	}
	a := s.openApp(ctx, "copied")
	a.ask(fmt.Sprint("spread ", gibibytes*9/10), 0)
	a.ask("change 64", 0)
	if err := errors.Join(a.close(), s.growToThree(ctx)); err != nil {
		return "", err
	}
	if err := errors.Join(s.nodes[0].awaitCopies(ctx, id, 2), s.awaitPack(ctx, pack)); err != nil {
		return "", err
	}
	// A new shim has no garbage from the first copies, which differ in size.
	if _, err := s.runForm(ctx, "restart", "copied", "--wait", "--timeout", "5m"); err != nil {
		return "", err
	}
	return id, s.nodes[0].awaitCopies(ctx, id, 2)
}
