package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	sustainedMiB = 2048
	changedMiB   = 512
	changedFrom  = 1 << 30
)

func benchBusyCopies(ctx context.Context, e *env) (map[string]float64, error) {
	values, used := map[string]float64{}, map[string]time.Duration{}
	for _, commit := range []string{"", comparedRelease} {
		if commit != "" && !e.Wanted.MatchString("load-copies-cpu-ratio") {
			return values, nil
		}
		if err := withLab(ctx, e, commit, func(ctx context.Context, l *lab) error {
			vm, err := l.startVM(ctx, "data", 0, true)
			if err != nil {
				return err
			}
			disk, err := openNBD(vm.volumes)
			if err != nil {
				return err
			}
			var watch standbyWatch
			stop, began := runInBackground(ctx, func(until context.Context) error { return watch.run(ctx, until, l, vm.id) }), time.Now()
			used[commit], err = l.hostTime(func() error {
				return errors.Join(writeBulk(ctx, disk, sustainedMiB), disk.do(nbdFlush, nil, 0), l.nodes[0].awaitCopies(ctx, vm.id, 2))
			}, vm)
			err = errors.Join(err, stop())
			e.logf("%s: %d MiB in %v: %+v", cmp.Or(commit, "this version"), sustainedMiB, time.Since(began), watch)
			if err != nil || commit != "" {
				return err
			}
			values["load-copies-in-step"], values["load-copies-journal-ratio"] = 100*float64(watch.inStep)/float64(watch.looks), float64(watch.journal)/(changedMiB<<20)
			if !e.Wanted.MatchString("load-uplink-read-added") && !e.Wanted.MatchString("load-uplink-page-added") {
				return nil
			}
			return l.fillUplink(ctx, disk, values)
		}); err != nil {
			return values, err
		}
	}
	values["load-copies-cpu-ratio"] = used[""].Seconds() / used[comparedRelease].Seconds()
	return values, nil
}

// writeBulk writes 1 MiB so many times or until ctx ends: four at once, and with a flush after each 128.
func writeBulk(ctx context.Context, disk *nbdClient, count int64) error {
	var next atomic.Int64
	var writers errgroup.Group
	for range 4 {
		writers.Go(func() (err error) {
			data := make([]byte, 1<<20)
			rand.Read(data)
			for i := next.Add(1); i <= count && err == nil && ctx.Err() == nil; i = next.Add(1) {
				if err = disk.do(nbdWrite, data, changedFrom+i%changedMiB<<20); err == nil && i%128 == 0 {
					err = disk.do(nbdFlush, nil, 0)
				}
			}
			return err
		})
	}
	return writers.Wait()
}

type standbyWatch struct {
	looks, inStep int
	journal       int64 // the largest
}

func (w *standbyWatch) run(ctx, until context.Context, l *lab, id string) error {
	var journals []string
	err := filepath.WalkDir(l.e.Dir, func(path string, _ fs.DirEntry, _ error) error { // temporary files come and go
		if filepath.Base(path) == "journal" {
			journals = append(journals, path)
		}
		return nil
	})
	if err != nil || len(journals) != len(l.nodes) {
		return errors.Join(fmt.Errorf("the journals are %v", journals), err)
	}
	for sleepContext(until, 250*time.Millisecond) == nil {
		instance, err := l.nodes[0].client.Instance(ctx, id)
		if err != nil {
			return err
		}
		w.looks++
		for _, r := range instance.Replicas {
			if countInStep(r) == 2 {
				w.inStep++
			}
		}
		for _, path := range journals {
			info, err := os.Stat(path)
			if err != nil {
				return err
			}
			w.journal = max(w.journal, info.Size())
		}
	}
	return nil
}

// fillUplink gives the holder 20 Mbit/s behind a router that queues for up to a second.
func (l *lab) fillUplink(ctx context.Context, disk *nbdClient, values map[string]float64) error {
	if _, err := l.startSite(ctx, "blog"); err != nil {
		return err
	}
	if _, err := l.here.Output(ctx, "tc", "qdisc", "add", "dev", "eth0", "root", "tbf", "rate", "20mbit", "burst", "32k", "latency", "1s"); err != nil {
		return err
	}
	via := &http.Transport{DialContext: dialIn(l.there, nil)}
	defer via.CloseIdleConnections()
	// addTimes adds the time within which nine of ten are answered.
	addTimes := func(sign float64) error {
		for name, request := range map[string]func() error{
			"load-uplink-read-added": func() error { return disk.do(nbdRead, make([]byte, 4096), changedFrom) },
			"load-uplink-page-added": func() error { return requestOnce(ctx, via, labIngress, "blog."+labDomain) },
		} {
			took := make([]float64, 100)
			for i := range took {
				began := time.Now()
				err := request()
				took[i] = time.Since(began).Seconds() * 1e3
				if err := errors.Join(err, sleepContext(ctx, 50*time.Millisecond)); err != nil {
					return err
				}
			}
			slices.Sort(took)
			l.e.logf("%s: median %.1f ms, longest %.1f", name, median(took), slices.Max(took))
			values[name] += sign * took[89]
		}
		return nil
	}
	if err := addTimes(-1); err != nil {
		clear(values)
		return err
	}
	stop := runInBackground(ctx, func(ctx context.Context) error { return writeBulk(ctx, disk, sustainedMiB) })
	// The nodes have known the link as fifty times faster, so their first window takes a while to drain.
	err := sleepContext(ctx, 15*time.Second)
	before, beforeErr := l.nodes[0].traffic(ctx, "sent")
	began := time.Now()
	err = errors.Join(err, beforeErr, addTimes(1))
	after, afterErr := l.nodes[0].traffic(ctx, "sent")
	event, eventErr := l.nodes[0].findLogLine("slows down")
	l.e.logf("the holder sends %.1f Mbit/s: %s", (after-before)*8/1e6/time.Since(began).Seconds(), event)
	if err = errors.Join(err, afterErr, eventErr, stop()); err != nil {
		clear(values)
	}
	return err
}
