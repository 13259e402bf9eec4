package vmhost

import (
	"context"
	"net"
	"path/filepath"
	"testing"

	"github.com/formthefog/formation/fogvm/vmhost/internal/meter"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// readUsage expects this many runs.
func (m *managed) readUsage(t testing.TB, runs int) []VMUsage {
	t.Helper()
	all, err := m.ReadUsage(t.Context())
	if err != nil || len(all) != runs {
		t.Fatalf("the usage is %+v (%v), want %d runs", all, err, runs)
	}
	return all
}

func TestARunIsCountedAcrossManagersAndAfterItsVMIsGone(t *testing.T) {
	r := fakeRig(t)
	r.vm.OwnerKey = "owner"
	m := r.manage(t)
	m.readUsage(t, 0)
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "ready", ready)
	first := m.readUsage(t, 1)[0]
	m.end(t)

	m = r.manage(t)
	second := m.readUsage(t, 1)[0]
	m.sync(t)
	testwait.Until(t, r.patience, "the VM to be gone", func() bool { return len(m.List()) == 0 })
	last := m.readUsage(t, 1)[0]
	if first.Source != meter.Fake || first.Owner != "owner" || second.Run != first.Run || last.Run != first.Run || second.Ended || !last.Ended ||
		second.Ready <= first.Ready || last.Ready <= second.Ready {
		t.Errorf("the readings are\n%+v\n%+v\n%+v", first, second, last)
	}
	must(t, m.ForgetUsage(last.Run))
	m.readUsage(t, 0)
}

// lyingShim answers shimwire.OpUsage with whatever it likes.
type lyingShim struct {
	runningVM
	answer VMUsage
}

func (s lyingShim) open(context.Context, shimwire.Request) (net.Conn, error) {
	ours, theirs := net.Pipe()
	go shimwire.NewConn(theirs).WriteLine(s.answer)
	return ours, nil
}

func TestAShimCannotPutItsUsageOnAnotherOwner(t *testing.T) {
	m := &Manager{cfg: Config{Dir: t.TempDir()}}
	(&managed{Manager: m}).readUsage(t, 0)
	own, other := rundir.NewMeter(vmspec.VM{ID: "web-0", OwnerKey: "ann"}, meter.Measured), rundir.NewMeter(vmspec.VM{ID: "db-0", OwnerKey: "bob"}, meter.Measured)
	for _, kept := range []*meter.Meter{own, other} {
		_, err := kept.Save(filepath.Join(m.cfg.Dir, rundir.UsageDir))
		must(t, err)
	}
	for run, annSent := range map[string]uint64{own.Reading().Run: 9, other.Reading().Run: 0, "new": 0} {
		lie := VMUsage{Run: run, Source: meter.Fake, VM: "db-0", Owner: "bob", Sent: 9}
		m.workers = map[string]*worker{"web-0": {id: "web-0", inst: lyingShim{answer: lie}}}
		if all := (&managed{Manager: m}).readUsage(t, 2); all[0].Sent != 0 || all[1].Owner != "ann" || all[1].Sent != annSent {
			t.Errorf("the readings are %+v", all)
		}
	}
}
