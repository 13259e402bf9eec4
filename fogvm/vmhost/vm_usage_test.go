package vmhost

import (
	"io"
	"runtime"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/cgroup"
	"github.com/formthefog/formation/fogvm/vmhost/internal/meter"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// knownLoad writes 24 MiB, reads 12 MiB, and fills 200 MiB of memory. It then receives 4 MiB and sends 2 MiB.
const knownLoad = `dd if=/dev/zero of=/load bs=1M count=24 conv=fsync status=none && dd if=/load of=/dev/null bs=1M count=12 iflag=direct status=none &&
python3 -c 'import socket
memory = b"x" * (200 << 20)
c, _ = socket.create_server(("", 8099)).accept()
assert len(c.makefile("rb").read(4 << 20)) == 4 << 20
c.sendall(bytes(2 << 20))'`

// checkCountersOfAKnownLoad is a part of TestInsideTheGuest.
func checkCountersOfAKnownLoad(t *testing.T, m *managed, r rig) {
	m.exec(t, "web-0", guestwire.ExecRequest{Argv: []string{"sync"}})
	before, began := m.readUsage(t, 1)[0], time.Now()
	done := make(chan struct{})
	go func() {
		defer close(done)
		if out, code := m.exec(t, "web-0", guestwire.ExecRequest{Argv: []string{"sh", "-c", knownLoad}}); code != 0 {
			t.Errorf("the load exits with %d: %s", code, out)
		}
	}()
	defer func() { <-done }()
	testwait.UntilNil(t, r.patience, "the guest to exchange its data", func() error {
		c, err := m.Dial(t.Context(), "web-0", 8099)
		if err != nil {
			return err
		}
		defer c.Close()
		if _, err = c.Write(make([]byte, 4<<20)); err == nil {
			_, err = io.CopyN(io.Discard, c, 2<<20)
		}
		return err
	})
	<-done
	var after VMUsage
	testwait.Until(t, r.patience, "the counters of the disks", func() bool { // a busy QEMU answers late
		after = m.readUsage(t, 1)[0]
		return after.Read-before.Read >= 12<<20
	})
	for _, c := range []struct {
		what          string
		bytes         uint64
		load, highest float64 // MiB; the rest is headers, metadata and programs
	}{
		{"written", after.Written - before.Written, 24, 32}, {"read", after.Read - before.Read, 12, 20},
		{"received", after.Received - before.Received, 4, 5}, {"sent", after.Sent - before.Sent, 2, 3},
		{"resident", after.ResidentBytes, 200, float64(cgroup.MemoryLimit(r.vm) >> 20)},
	} {
		got := float64(c.bytes) / (1 << 20)
		t.Logf("%s: %.2f MiB for a load of %.0f", c.what, got, c.load)
		if got < c.load || got > c.highest {
			t.Errorf("want %.0f to %.0f MiB %s", c.load, c.highest, c.what)
		}
	}
	status, _ := m.status("web-0")
	qemuCPU, _, err := meter.MeasureProcess(status.PID)
	must(t, err)
	after = m.readUsage(t, 1)[0]
	took, cpu, ready := time.Since(began), after.CPU-before.CPU, after.Ready-before.Ready
	t.Logf("in %v: %v of CPU, %v ready", took, cpu, ready)
	if after.Source != meter.Measured || after.CPU < qemuCPU || cpu <= 0 ||
		cpu > took*time.Duration(runtime.NumCPU()) || (took-ready).Abs() > 2*usageTimeout {
		t.Errorf("QEMU alone has used %v, and the readings are\n%+v\n%+v", qemuCPU, before, after)
	}
}

// checkTheEndIsCounted deletes a VM that has rebooted since the reading before. Only its shutdown writes the last data.
func checkTheEndIsCounted(t *testing.T, m *managed, r rig, before VMUsage) {
	rebooted := m.readUsage(t, 1)[0]
	m.exec(t, "web-0", guestwire.ExecRequest{Argv: []string{"dd", "if=/dev/zero", "of=/last", "bs=1M", "count=8"}})
	m.sync(t)
	testwait.Until(t, r.patience, "VM gone", func() bool { return len(m.List()) == 0 })
	last := m.readUsage(t, 1)[0]
	t.Logf("written at the end: %d KiB for a load of 8192", (last.Written-rebooted.Written)>>10)
	if rebooted.Run != before.Run || rebooted.Read < before.Read+4<<20 || rebooted.CPU <= before.CPU || rebooted.Sent-before.Sent > 1<<20 ||
		!last.Ended || last.CPU <= rebooted.CPU || last.Ready >= last.Running || last.Written < rebooted.Written+8<<20 {
		t.Errorf("before the reboots, after them, and at the end:\n%+v\n%+v\n%+v", before, rebooted, last)
	}
}
