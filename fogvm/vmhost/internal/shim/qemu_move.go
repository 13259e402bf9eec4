package shim

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/fogvm/copies/livemove"
	"github.com/formthefog/formation/fogvm/guestwire/vmlog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/filecall"
	"github.com/formthefog/formation/fogvm/vmhost/internal/movewire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/qmp"
	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	// moveDowntime is the longest that QEMU should need for the memory that it sends during the pause.
	moveDowntime = 30 * time.Millisecond
	// moveRounds limits what a move sends, as a multiple of the VM's memory.
	moveRounds = 5
)

// DescribeMachine leaves the sizes of the disks and the counter's rate to the caller.
func (m *qemuProcess) describeMachine(ctx context.Context, accel string) (vmspec.Machine, error) {
	if !wakeup.Wait(ctx, m.monitorReady) {
		return vmspec.Machine{}, ctx.Err()
	}
	model := map[string]string{"kvm": "host", "tcg": "max"}[accel]
	var kind string
	var version struct{ QEMU struct{ Major, Minor int } }
	var cpu struct {
		Model struct {
			Props map[string]any `json:"props"`
		} `json:"model"`
	}
	if err := errors.Join(
		m.qmp.Query(ctx, "query-version", nil, &version),
		m.qmp.Query(ctx, "qom-get", map[string]any{"path": "/machine", "property": "type"}, &kind),
	); err != nil {
		return vmspec.Machine{}, err
	}
	sum, expansion := sha256.New(), "static"
	if strings.HasPrefix(kind, "virt-") { // the only one on arm64
		expansion = "full"
	}
	if err := m.qmp.Query(ctx, "query-cpu-model-expansion", map[string]any{"type": expansion, "model": map[string]any{"name": model}}, &cpu); err != nil {
		return vmspec.Machine{}, err
	}
	for _, name := range slices.Sorted(maps.Keys(cpu.Model.Props)) {
		fmt.Fprintln(sum, name, cpu.Model.Props[name])
	}
	if m.hasBalloon { // a node that knows no balloon then asks for a restart, before any memory is sent
		fmt.Fprintln(sum, "balloon")
	}
	return vmspec.Machine{Type: strings.TrimSuffix(kind, "-machine"), QEMU: fmt.Sprintf("%d.%d", version.QEMU.Major, version.QEMU.Minor),
		NamedRAM: m.namedRAM, Balloon: m.hasBalloon, Accel: accel, Processor: hex.EncodeToString(sum.Sum(nil))}, nil
}

// memoryStore is the other end of a migration: the livemove.Stream to another node, or a sleep.Image.
type memoryStore interface {
	SendMemory(io.Reader) error
	ReceiveMemory(io.Writer) error
}

// beginMigration runs the QMP command name on a new socket, and returns the other end. Nothing resumes
// the VM until resumeAfterMove.
func (m *qemuProcess) beginMigration(ctx context.Context, name string, other memoryStore) (net.Conn, error) {
	m.mu.Lock()
	m.frozen = true
	m.mu.Unlock()
	select {
	case <-m.migrated: // the result of an earlier one
	default:
	}
	_, isSleep := other.(*sleep.Image)
	if isSleep && name == "migrate" { // so that each page is saved once
		if err := m.qmp.Execute(ctx, "stop"); err != nil {
			return nil, err
		}
	}
	mine, theirs, err := filecall.SocketPair()
	if err != nil {
		return nil, err
	}
	defer theirs.Close()
	conn, err := net.FileConn(mine)
	if err := errors.Join(err, mine.Close()); err != nil {
		return nil, err
	}
	capabilities := []map[string]any{
		{"capability": "events", "state": true}, {"capability": "auto-converge", "state": true},
		{"capability": "x-ignore-shared", "state": false}, // a start from a template has turned it on
		{"capability": "dirty-bitmaps", "state": isSleep},
	}
	parameters := map[string]any{"max-bandwidth": 10 << 30, "downtime-limit": moveDowntime.Milliseconds(), "cpu-throttle-increment": 20}
	if err := m.requestMigration(ctx, name, capabilities, parameters, "memory", theirs); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

// requestMigration configures QEMU's migration, and starts it with the QMP command name. QEMU gets file as fdName.
func (m *qemuProcess) requestMigration(
	ctx context.Context, name string, capabilities []map[string]any, parameters map[string]any, fdName string, file *os.File,
) error {
	if err := m.qmp.ExecuteWith(ctx, "migrate-set-capabilities", map[string]any{"capabilities": capabilities}, nil); err != nil {
		return err
	}
	if err := m.qmp.ExecuteWith(ctx, "migrate-set-parameters", parameters, nil); err != nil {
		return err
	}
	if err := m.qmp.ExecuteWith(ctx, "getfd", map[string]any{"fdname": fdName}, file); err != nil {
		return err
	}
	return m.qmp.ExecuteWith(ctx, name, map[string]any{"uri": "fd:" + fdName}, nil)
}

// awaitMigration returns nil if QEMU has completed its end.
func (m *qemuProcess) awaitMigration(ctx context.Context) error {
	select {
	case how := <-m.migrated:
		if how != "completed" {
			return fmt.Errorf("QEMU's migration has %s: %s", how, vmlog.LastLine(m.stderr.String(), ""))
		}
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// SaveMemory returns when QEMU's migration has ended in one way or the other.
func (m *qemuProcess) saveMemory(ctx context.Context, to memoryStore, memoryBytes uint64) error {
	defer m.disks.Unblock()() // QEMU flushes the disks when it pauses the VM
	start, cancel := context.WithTimeout(context.WithoutCancel(ctx), movewire.Patience)
	defer cancel()
	conn, err := m.beginMigration(start, "migrate", to)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	memory := &io.LimitedReader{R: conn, N: moveRounds * int64(memoryBytes)}
	if err = to.SendMemory(memory); err == nil && memory.N == 0 {
		err = livemove.Impossible.Because("its memory changes faster than the network carries it")
	}
	conn.Close() // an unfinished migration fails
	end, cancel := context.WithTimeout(context.WithoutCancel(ctx), movewire.Patience)
	defer cancel()
	if err != nil {
		return errors.Join(err, m.cancelMigration(end))
	}
	return m.awaitMigration(end)
}

func (m *qemuProcess) cancelMigration(ctx context.Context) error {
	if err := m.qmp.Execute(ctx, "migrate_cancel"); err != nil {
		return err
	}
	_ = m.awaitMigration(ctx) // any end will do
	return ctx.Err()
}

func (m *qemuProcess) loadMemory(ctx context.Context, from memoryStore) error {
	conn, err := m.beginMigration(ctx, "migrate-incoming", from)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if err := from.ReceiveMemory(conn); err != nil {
		return err
	}
	conn.Close() // a stream that is cut short must fail
	ctx, cancel := context.WithTimeout(ctx, movewire.Patience)
	defer cancel()
	return m.awaitMigration(ctx)
}

func (m *qemuProcess) resumeAfterMove() error {
	m.mu.Lock()
	m.frozen = false
	m.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), movewire.Patience)
	defer cancel()
	// QEMU reports the end of a migration a moment before it can resume the VM.
	for {
		err := m.tryResume(ctx, movewire.Patience)
		if err == nil || errors.Is(err, qmp.ErrGone) || !wakeup.Sleep(ctx, 5*time.Millisecond) {
			return err
		}
	}
}
