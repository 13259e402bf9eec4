package vmhost

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// The release checkpoint contains the old program's last writes: if the shim makes the final copy,
// if that copy fails, and if the VM was already stopped.
func TestReleaseKeepsTheLastWrites(t *testing.T) {
	for name, prepare := range map[string]func(t *testing.T, r *rig, m *managed){
		"copied by the shim":    func(*testing.T, *rig, *managed) {},
		"copied by the Manager": func(t *testing.T, r *rig, _ *managed) { r.cfg.Fake.fault = onlyLastCopy },
		"VM already stopped":    stopIt,
	} {
		t.Run(name, func(t *testing.T) {
			r, file := volumeRig(t)
			r.cfg.CheckpointEvery = time.Hour
			r.vm.Pack = "first"
			m := r.manage(t)
			c := &chain{rig: r, m: m, file: file, has: map[string]string{}}
			r.cfg.Fake.atEnd = func(string) { c.write(t, "last words") }
			m.sync(t, r.vm)
			m.await(t, r, "web-0", "ready", func(s vmspec.Status) bool { return ready(s) && s.HasVolumes })
			c.write(t, "early", "early")
			prepare(t, &r, m)
			r.vm.Pack, r.vm.Incarnation, r.vm.Run = "second", "second", true
			r.vm.Restart++
			m.sync(t, r.vm)
			m.await(t, r, "web-0", "the release", func(s vmspec.Status) bool { return ready(s) && s.Restart == r.vm.Restart })
			list, err := m.Checkpoints("web-0")
			if err != nil || len(list) != 1 || !strings.HasPrefix(list[0].Name, "release-") || list[0].Pack != "first" {
				t.Fatalf("checkpoints: %+v, %v", list, err)
			}
			if got := wrong(t, r.cfg.Dir, map[string]string{list[0].Name: "last words"}); got != "" {
				t.Error(got)
			}
		})
	}
}

func onlyLastCopy(op, _ string) error {
	if op == "last-copy" {
		return errors.New("unknown")
	}
	return nil
}

func stopIt(t *testing.T, r *rig, m *managed) {
	r.vm.Run = false
	m.sync(t, r.vm)
	m.await(t, *r, "web-0", "stopped", func(s vmspec.Status) bool { return s.Phase == vmspec.Stopped })
}
