package main

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	route "github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/data/move"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/internal/testing/testwait"
	storerun "github.com/formthefog/formation/store/run"
)

var syncCopies = storerun.Replication{Mode: appspec.ReplicateSync}

// copiesRig is a dataRig whose instance db has copies. Its rows are written through the fake VM.
type copiesRig struct {
	*dataRig
	rows string
}

// newCopiesRig runs db on two nodes.
func newCopiesRig(t *testing.T, args ...string) *copiesRig {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(cancel)
	r := &copiesRig{dataRig: &dataRig{t: t, ctx: ctx, procs: swarm(t, 2, args...), key: nodetest.NewKey(t)}}
	r.cfg = verbs.Config{Store: &verbs.Store{Dir: t.TempDir()}, Key: func() (ed25519.PrivateKey, error) { return r.key, nil }}
	r.pack = r.packWith("/data")
	r.use(r.procs[0])
	shipped, err := ship.Run(ctx, r.c, ship.Request{
		Pack: r.pack, Name: "db", Replicate: syncCopies,
		Secrets: []edit.Secret{{Name: "PASSWORD", Value: []byte("x")}},
	})
	r.must(err)
	r.must(await.Ready(ctx, r.c, shipped.ID, await.Release{Pack: r.pack.String()}))
	return r
}

// use sends the owner's requests to p.
func (r *copiesRig) use(p *proc) {
	r.cfg.Route = route.Route{Socket: p.socket()}
	r.dial()
}

func (r *copiesRig) otherThan(p *proc) *proc {
	return r.procs[slices.IndexFunc(r.procs, func(o *proc) bool { return o != p })]
}

func (r *copiesRig) runOnDisk(args ...string) string {
	r.t.Helper()
	return r.runInVM(append([]string{vmhost.FakeDiskCommand}, args...)...)
}

func (r *copiesRig) runInVM(args ...string) string {
	r.t.Helper()
	var out, complaint bytes.Buffer
	exit, err := guests.RunCommand(r.ctx, r.c, r.instance("db"), verbs.Ref{Name: "db", Slot: -1}, guests.Command{
		Argv: args,
		IO:   guestwire.ExecIO{Stdin: strings.NewReader(""), Stdout: &out, Stderr: &complaint},
	})
	if err != nil || exit != 0 {
		r.t.Fatalf("%q exits with %d: %v %s", args, exit, err, &complaint)
	}
	return out.String()
}

// addRow checks that both disks have all earlier rows, and writes another.
func (r *copiesRig) addRow(row string) {
	r.t.Helper()
	for _, disk := range []string{"root", "volumes"} {
		if got := r.runOnDisk("read", disk, "0", strconv.Itoa(len(r.rows))); got != r.rows {
			r.t.Fatalf("the %s disk has %q, want %q", disk, got, r.rows)
		}
		r.runOnDisk("write", disk, strconv.Itoa(len(r.rows)), row+";")
	}
	r.rows += row + ";"
}

// awaitHolder waits until db is ready on another node than not, with this many standbys in step.
func (r *copiesRig) awaitHolder(not *proc, standbys int) (holder *proc) {
	r.t.Helper()
	began := time.Now()
	testwait.UntilNil(r.t, time.Minute, fmt.Sprintf("db to be ready with %d standbys", standbys), func() error {
		i := r.instance("db")
		p, _ := i.ProtectionOf(0)
		for _, replica := range i.Replicas {
			if replica.Ready && replica.Node == p.Holder && r.procOf(p.Holder) != not && p.InStep == standbys && (p.Automatic || standbys < 2) {
				holder = r.procOf(p.Holder)
				return nil
			}
		}
		return fmt.Errorf("%s; %+v", i.Reason, p)
	})
	r.t.Logf("ready with %d standbys after %v", standbys, time.Since(began).Round(time.Millisecond))
	return holder
}

func TestDataSurvivesTheDeathAndTheDrainOfItsNode(t *testing.T) {
	r := newCopiesRig(t)
	r.awaitHolder(nil, 1)
	r.addRow("two nodes")

	r.procs = append(r.procs, newProc(t, "--join", r.procs[0].ticket(), "--takeover-delay", "1s").start())
	first := r.awaitHolder(nil, 2)
	r.use(r.otherThan(first))
	r.awaitHolder(nil, 2)
	r.addRow("three nodes")

	first.kill()
	second := r.awaitHolder(first, 1)
	r.addRow("taken over")

	first.start()
	r.dial() // the client's connection to that node is dead
	if holder := r.awaitHolder(first, 2); holder != second {
		t.Fatalf("db has moved from %s to %s when its first node returned", second.key, holder.key)
	}
	r.addRow("returned")

	memory := r.runInVM(vmhost.FakeMemoryCommand)
	r.must(second.local.Drain(r.ctx, true))
	r.awaitHolder(second, 2)
	r.addRow("drained")

	r.must(second.local.Drain(r.ctx, false))
	testwait.UntilNil(t, time.Minute, "a move to the node that was drained", func() error {
		_, err := move.Run(r.ctx, r.c, move.Request{Instance: r.instance("db"), Replica: verbs.Ref{Slot: -1}, To: second.key.String(), Wait: true})
		return err
	})
	if holder := r.awaitHolder(nil, 2); holder != second {
		t.Fatalf("db has moved to %s, want %s", holder.key, second.key)
	}
	r.addRow("moved")
	if r.runInVM(vmhost.FakeMemoryCommand) != memory {
		t.Error("the VM has lost its memory in the drain or in the move")
	}
}

func TestAMoveToANewNodeEndsOnlyWhenThatNodeHasTheCheckpoints(t *testing.T) {
	r := newCopiesRig(t)
	r.must(edit.Spec(r.ctx, r.c, r.instance("db"), func(s *appspec.Spec) { s.Copies = 2 }))
	r.awaitHolder(nil, 1)
	i, names := r.instance("db"), []string{"one", "two", "three"}
	for _, name := range names {
		r.addRow(name)
		r.must(checkpoints.Create(r.ctx, r.c, i, i.Replicas, name, false))
	}
	target := newProc(t, "--join", r.procs[0].ticket()).start()
	testwait.UntilNil(t, time.Minute, "a move to the new node", func() error {
		_, err := move.Run(r.ctx, r.c, move.Request{Instance: r.instance("db"), Replica: verbs.Ref{Slot: -1}, To: target.key.String(), Wait: true})
		return err
	})
	for _, name := range names {
		if _, err := os.Stat(filepath.Join(target.dir, "data", "vms", ".volumes", i.ID+"-0", "checkpoints", name)); err != nil {
			t.Error(err)
		}
	}
}

func TestOwnerCompletesATakeoverOnTwoNodes(t *testing.T) {
	r := newCopiesRig(t)
	first := r.awaitHolder(nil, 1)
	r.use(r.otherThan(first))
	r.awaitHolder(nil, 1)
	r.addRow("before")

	first.kill()
	testwait.Until(t, time.Minute, "the status to ask for the owner", func() bool {
		return strings.Contains(r.instance("db").Reason, "form takeover db")
	})
	order, err := move.PlanTakeover(r.ctx, r.c, move.TakeoverRequest{Instance: r.instance("db"), Replica: verbs.Ref{Slot: -1}})
	r.must(err)
	_, err = move.Takeover(r.ctx, r.c, order)
	r.must(err)
	r.awaitHolder(first, 0)
	r.addRow("taken over")

	first.start()
	r.awaitHolder(first, 1)
	for _, mode := range []string{appspec.ReplicateOff, appspec.ReplicateStrict} {
		r.must(edit.Spec(r.ctx, r.c, r.instance("db"), func(s *appspec.Spec) { s.Replicate = mode }))
		r.must(await.Ready(r.ctx, r.c, r.instance("db").ID, await.Release{Pack: r.pack.String()}))
		testwait.Until(t, time.Minute, "the copies to be "+mode, func() bool {
			p, copied := r.instance("db").ProtectionOf(0)
			return mode == appspec.ReplicateOff && !copied || mode != appspec.ReplicateOff && p.InStep == 1
		})
		r.addRow(mode)
	}
}

func TestACutOffCheckpointIsListedAsDamagedUntilItIsRepaired(t *testing.T) {
	r := newCopiesRig(t)
	holder, i := r.awaitHolder(nil, 1), r.instance("db")
	r.must(checkpoints.Create(r.ctx, r.c, i, i.Replicas, "cut", false))
	r.must(os.Truncate(filepath.Join(holder.dir, "data", "vms", ".volumes", i.ID+"-0", "checkpoints", "cut", "changes"), 100))
	all, err := r.c.SurveyDisks(r.ctx, i, false, verbs.SurveyTimeout)
	r.must(err)
	if !slices.ContainsFunc(all.Disks, func(d verbs.NodeDisk) bool { return d.Name == "cut" && (d.Damaged || d.Bytes > 0) }) {
		t.Errorf("the list is %+v", all.Disks)
	}
}
