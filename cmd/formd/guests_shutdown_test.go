package main

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/internal/wakeup"
)

// shutDown runs formd guests shutdown for p. Later flags replace earlier ones.
func (p *proc) shutDown(flags ...string) (code int, said string) {
	var out bytes.Buffer
	code = Main(append([]string{"guests", "shutdown", "--data", filepath.Join(p.dir, "data"), "--api", "unix://" + p.socket()}, flags...), &out, &out)
	return code, out.String()
}

func (p *proc) mustShutDown(want string, flags ...string) {
	p.t.Helper()
	if code, said := p.shutDown(flags...); code != api.ExitOK || !strings.HasPrefix(said, want) || want == "" && said != "" {
		p.t.Fatalf("formd guests shutdown exits with %d, and says %q; want %q", code, said, want)
	}
	testwait.Until(p.t, time.Minute, "formd to end", func() bool { return wakeup.IsClosed(p.exited) })
	if code := p.cmd.ProcessState.ExitCode(); code != api.ExitOK {
		p.t.Fatalf("formd has ended with %d", code)
	}
}

// With two nodes, no replica could be taken over without the owner.
func TestHostHandsItsCopiedReplicasOverBeforeAReboot(t *testing.T) {
	r := newCopiesRig(t)
	first := r.awaitHolder(nil, 1)
	second := r.otherThan(first)
	r.use(second)
	r.awaitHolder(nil, 1)
	r.addRow("before")

	for _, wrong := range [][]string{{"--api", "unix://" + second.socket()}, {"--api", "unix://" + first.dir + "/none"}, {"--move-timeout", "-1s"}} {
		if code, said := first.shutDown(wrong...); code == api.ExitOK || !strings.Contains(said, wrong[0]) {
			t.Fatalf("with %q: exit %d, %s", wrong, code, said)
		}
	}
	first.mustShutDown("moved db/0 to ")
	r.awaitHolder(first, 0)
	r.addRow("the first node is down")

	first.start()
	if holder := r.awaitHolder(nil, 1); holder != second {
		t.Fatal("db has moved back")
	}
	testwait.Until(t, time.Minute, "the node to accept replicas", func() bool {
		n := first.describe().Node
		return !n.Draining && n.Labels[nodelabel.Leaving] == ""
	})

	if code := second.terminate(); code != api.ExitOK {
		t.Fatalf("formd has ended with %d", code)
	}
	second.start()
	r.dial()
	if holder := r.awaitHolder(nil, 1); holder != second {
		t.Fatal("a restart of formd has moved db")
	}

	first.mustShutDown("")
	r.addRow("the standby is down")
	began := time.Now()
	second.mustShutDown("db/0 has not moved")
	if took := time.Since(began); took > defaultMoveTimeout/2 {
		t.Errorf("the last node waited %v for a move that cannot happen", took)
	}
	if code, said := second.shutDown(); code != api.ExitOK || said != "" {
		t.Errorf("without formd: exit %d, %s", code, said)
	}
	second.start()
	r.dial()
	r.awaitHolder(first, 0)
	r.addRow("rebooted")
}
