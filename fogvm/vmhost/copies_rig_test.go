package vmhost

import (
	"context"
	"errors"
	"net"
	"sync"
	"testing"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// copyNode is a Manager with a service for copies whose decisions the test makes.
type copyNode struct {
	*managed
	r    rig
	t    *testing.T
	self copyrules.Member

	mu       sync.Mutex
	rule     *copyrules.Rule // nil: Borrow refuses, if it is a member
	isMember bool
	lent     bool
	loans    int
}

const testOrigin = 77

func newCopyNode(t *testing.T, r rig, number byte) *copyNode {
	n := &copyNode{r: r, t: t, self: copyrules.Member{Node: stmt.Key{number}, ID: uint64(number)}}
	n.r.cfg.Copies = n
	n.managed = n.r.manage(t)
	return n
}

// copiedVM is a VM with volumes for a fake copyNode.
func copiedVM(r rig) vmspec.VM {
	vm := withVolume(r.vm, vmspec.MinDisk)
	vm.Copied, vm.OwnerKey, vm.Pack, vm.DiskBytes, vm.Settings, vm.Guest.Hostname = true, "olga", "first", vmspec.MinDisk, 7, "web"
	return vm
}

func (n *copyNode) Borrow(context.Context, string) (*copyrules.Rule, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.isMember && n.rule == nil {
		return nil, codes.AwaitsCopy.Wrap(errors.New("waits for n9"))
	}
	n.lent, n.loans = true, n.loans+1
	return n.rule, nil
}

func (n *copyNode) Return(string) { n.change(func() { n.lent = false }) }

func (n *copyNode) Has(string) (is bool) {
	n.change(func() { is = n.isMember })
	return is
}

func (n *copyNode) change(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
}

func (n *copyNode) setRule(rule *copyrules.Rule, isMember bool) {
	n.change(func() { n.rule, n.isMember = rule, isMember })
	n.WakeVM("web-0")
}

// hold makes the node the holder in an epoch.
func (n *copyNode) hold(epoch copyrules.Epoch, standbys ...*copyNode) {
	record := copyrules.FirstRecord(testOrigin, n.self, copyrules.Sync)
	record.Epoch = epoch
	for _, s := range standbys {
		record.Standbys = append(record.Standbys, s.self)
	}
	n.setRule(&copyrules.Rule{Epoch: epoch, Chosen: record}, true)
}

// openCopy waits until the disks are returned, and opens their copy or creates one.
func (n *copyNode) openCopy(toFollow bool) *disklog.Copy {
	n.t.Helper()
	var files disklog.Files
	testwait.UntilNil(n.t, n.r.patience, "the disks are returned", func() (err error) {
		n.change(func() {
			if n.lent {
				err = errors.New("they are lent")
			}
		})
		if err == nil {
			files, err = n.CopyFiles("web-0", "olga", toFollow)
		}
		return err
	})
	c, err := disklog.Open(files)
	if errors.Is(err, disklog.ErrNoCopy) {
		c, err = disklog.Create(files, testOrigin, n.self.ID, !toFollow)
	}
	must(n.t, err)
	return c
}

// found makes the node's disks the first copy.
func (n *copyNode) found(standbys ...*copyNode) {
	must(n.t, n.openCopy(false).Close())
	n.hold(1, standbys...)
}

func (n *copyNode) runningLog() (log disklog.Control) {
	n.t.Helper()
	testwait.Until(n.t, n.r.patience, "a VM with a log runs", func() bool {
		log, _ = n.RunningLog(n.t.Context(), "web-0")
		return log != nil
	})
	return log
}

// follow makes the node a standby of log until end, which first waits for all of the log's writes.
func (n *copyNode) follow(log disklog.Control) (end func()) {
	n.t.Helper()
	n.setRule(nil, true)
	status, err := log.Status(n.t.Context())
	must(n.t, err)
	c := n.openCopy(true)
	ours, theirs := net.Pipe()
	ctx, cancel := context.WithCancel(n.t.Context())
	var streams sync.WaitGroup
	streams.Go(func() { _ = log.Feed(ctx, n.self, ours, 0) }) // both end with an error
	streams.Go(func() { _ = c.Follow(ctx, theirs, status.Rule.Epoch, nil) })
	stop := sync.OnceFunc(func() {
		cancel()
		streams.Wait()
		must(n.t, c.Close())
	})
	n.t.Cleanup(stop)
	return func() {
		n.t.Helper()
		if status, err := log.Status(n.t.Context()); err == nil {
			testwait.Until(n.t, n.r.patience, "the standby has all writes", func() bool {
				return c.State().Whole && !c.State().Position.Before(status.Position)
			})
		}
		stop()
	}
}

// followAtRest brings the node level with a holder whose VM does not run.
func (n *copyNode) followAtRest(holder *copyNode) {
	n.t.Helper()
	log, err := holder.openCopy(false).Lead(*holder.rule)
	must(n.t, err)
	n.follow(log)()
	must(n.t, log.Close())
}

// run waits until the VM is ready, and the Manager has noted that it has data.
func (n *copyNode) run(vm vmspec.VM) vmspec.Status {
	n.t.Helper()
	n.sync(n.t, vm)
	return n.await(n.t, n.r, vm.ID, "ready", func(s vmspec.Status) bool {
		return ready(s) && s.HasData && s.Restart == vm.Restart && s.Incarnation == vm.Incarnation && s.Size == sizeOf(vm) && s.Restored == vm.Restore
	})
}

func (n *copyNode) stop(vm vmspec.VM) {
	n.t.Helper()
	vm.Run = false
	n.sync(n.t, vm)
	n.await(n.t, n.r, vm.ID, "stopped", func(s vmspec.Status) bool {
		return s.Phase == vmspec.Stopped && (vm.Restore == "" || s.Restored == vm.Restore)
	})
}

func (n *copyNode) leave() {
	n.t.Helper()
	n.sync(n.t)
	testwait.Until(n.t, n.r.patience, "the VM has left", func() bool { return len(n.List()) == 0 })
}

func (n *copyNode) write(root, volumes string) {
	n.t.Helper()
	must(n.t, errors.Join(n.r.cfg.Fake.WriteDisk("web-0", "root", 0, []byte(root)), n.r.cfg.Fake.WriteDisk("web-0", "volumes", 0, []byte(volumes))))
}

func (n *copyNode) expect(root, volumes string) {
	n.t.Helper()
	for disk, want := range map[string]string{"root": root, "volumes": volumes} {
		if got, err := n.r.cfg.Fake.ReadDisk("web-0", disk, 0, len(want)); err != nil || string(got) != want {
			n.t.Errorf("%s has %q, want %q: %v", disk, got, want, err)
		}
	}
}

// copiedPair has a holder whose VM has stopped with the content "r1" and "v1", and a standby in step.
func copiedPair(t *testing.T) (a, b *copyNode, vm vmspec.VM) {
	tempInMemory(t)
	a, b = newCopyNode(t, fakeRig(t), 1), newCopyNode(t, fakeRig(t), 2)
	vm = copiedVM(a.r)
	for _, n := range []*copyNode{a, b} {
		t.Cleanup(func() { n.end(t); n.r.cfg.Fake.Kill(vm.ID, "the test has ended") })
	}
	a.found()
	a.run(vm)
	a.write("r1", "v1")
	a.stop(vm)
	b.followAtRest(a)
	return a, b, vm
}
