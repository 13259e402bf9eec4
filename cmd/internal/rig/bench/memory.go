package main

import (
	"context"
	"errors"
	"time"

	"github.com/prometheus/procfs"
)

// benchMemory watches a guest that has booted, as guests do under KVM.
func benchMemory(ctx context.Context, e *env) (map[string]float64, error) {
	values := map[string]float64{}
	return values, withSwarm(ctx, e, []string{"--vm-templates", "off"}, func(ctx context.Context, s *swarm) error {
		pack, err := s.buildApp(ctx, idleApp+"VOLUME /data 1G\n")
		if err != nil {
			return err
		}
		id, shipErr := s.ship(ctx, pack, "idle")
		vm, err := s.nodes[0].vmStatus(id)
		if err := errors.Join(shipErr, err, sleepContext(ctx, time.Minute)); err != nil {
			return err
		}
		var before, full, after guestRAM
		beforeErr := before.addProcess(vm.PID, 512<<20)
		_, err = s.runForm(ctx, "exec", "idle", "--", "dd", "if=/dev/zero", "of=/dev/null", "bs=330M", "count=1")
		if err := errors.Join(beforeErr, err, full.addProcess(vm.PID, 512<<20), sleepContext(ctx, 2*time.Minute), after.addProcess(vm.PID, 512<<20)); err != nil {
			return err
		}
		e.logf("the guest has %.0f MiB, then %.0f, and two minutes later %.0f", before.own, full.own, after.own)
		values["memory-returned-ratio"] = after.own / before.own
		shim, err := procfs.NewProc(vm.ShimPID)
		if err != nil {
			return err
		}
		stat, statErr := shim.Stat()
		ofKeeper, keeperErr := statusMiB(stat.PPID, "RssAnon") // all VMs share the program's file
		ofShim, err := statusMiB(shim.PID, "RssAnon")
		if err = errors.Join(statErr, keeperErr, err); err == nil {
			e.logf("the keeper has %.1f MiB, and the shim %.1f", ofKeeper, ofShim)
			values["memory-keeper-and-shim"] = ofKeeper + ofShim
		}
		return err
	})
}
