package shim

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"net"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/vmhost/internal/filecall"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/internal/wakeup"
)

// The shim of a copied VM serves the writable disks to QEMU by NBD, so that each write passes through
// a log. The log outlives reboots of the guest, and restarts of formd.

// Reasons for logged.Disks.RefuseWaits.
const (
	qemuEnds = "QEMU ends"
	noLease  = "no lease"
)

func (s *shim) setStalled(stalled bool) {
	s.log.Info("the guest's writes", "wait_for_standby", stalled)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stalled = stalled
	for w := range s.watchers {
		wakeup.Send(w)
	}
}

func (s *shim) isStalled() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stalled
}

// openUnloggedDisk gives a VM that starts beside another its disk.
func (s *shim) openUnloggedDisk() (*logged.Disks, error) {
	file, err := s.keeper.Open(keeperwire.Request{Op: keeperwire.AskOpenDisk})
	if err != nil {
		return nil, err
	}
	return logged.Unlogged(s.keeper.UseLogFiles, file)
}

func (s *shim) beginLog(rule *copyrules.Rule) error {
	if s.disks == nil || rule == nil {
		return errors.New("the VM's disks can have no log")
	}
	return s.disks.BeginLog(*rule)
}

func (s *shim) closeDisks() error {
	if s.disks == nil {
		return nil
	}
	return s.disks.Close()
}

func (s *shim) serveLog(ctx context.Context, c *shimwire.Conn) {
	if s.disks == nil {
		s.sendReply(c, errors.New("the VM's disks have no log"))
	} else if s.sendReply(c, nil) {
		s.disks.ServeControl(ctx, c)
	}
}

// killQEMU also cuts short a stop that is in progress.
func (s *shim) killQEMU() {
	s.mu.Lock()
	m := s.qemu
	s.mu.Unlock()
	if m != nil {
		m.kill("the VM was ended at once")
	}
}

// serveDisk kills a QEMU whose connection fails, because its guest would go on with a dead disk.
func (m *qemuProcess) serveDisk(conn net.Conn, number int) {
	m.serving.Go(func() {
		if err := m.disks.ServeNBD(conn, number); err != nil {
			m.kill("the VM lost the connection to its disk: " + err.Error())
		}
	})
}

// growServedDisk enlarges a disk, and gives QEMU a new connection to it: NBD tells the size only once.
// That needs QEMU 6.1.
func (m *qemuProcess) growServedDisk(ctx context.Context, number int, serial string, size int64) error {
	if err := m.disks.Grow(number, size); err != nil {
		return err
	}
	mine, theirs, err := filecall.SocketPair()
	if err != nil {
		return err
	}
	defer theirs.Close()
	conn, err := net.FileConn(mine)
	if err := errors.Join(err, mine.Close()); err != nil {
		return err
	}
	m.serveDisk(conn, number)
	node := "nbd-" + rand.Text()[:16]
	if err := m.qmp.ExecuteWith(ctx, "getfd", map[string]any{"fdname": node}, theirs); err != nil {
		return err
	}
	add := map[string]any{"driver": "nbd", "node-name": node, "discard": "unmap", "server": map[string]any{"type": "fd", "str": node}}
	if err := m.qmp.ExecuteWith(ctx, "blockdev-add", add, nil); err != nil {
		return err
	}
	disk := map[string]any{"driver": "raw", "node-name": serial, "discard": "unmap", "file": node}
	if err := m.qmp.ExecuteWith(ctx, "blockdev-reopen", map[string]any{"options": []any{disk}}, nil); err != nil {
		return err
	}
	m.mu.Lock()
	former := cmp.Or(m.nbdNodes[serial], launch.FirstNBDNode(serial))
	m.nbdNodes[serial] = node
	m.mu.Unlock()
	return m.qmp.ExecuteWith(ctx, "blockdev-del", map[string]any{"node-name": former}, nil)
}
