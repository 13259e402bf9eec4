package shim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/vmhost/internal/templates"
)

// maxDeviceState limits what QEMU may store in this process's memory. It needs a few MiB.
const maxDeviceState = 128 << 20

// saveDevices writes the device state to a file. The state passes through a pipe, because QEMU 11
// refuses the descriptor of a plain file, and the "file:" address needs QEMU 8.2.
func (m *qemuProcess) saveDevices(ctx context.Context, to io.Writer) error {
	ours, theirs, err := os.Pipe()
	if err != nil {
		return err
	}
	return m.migrateThrough(ctx, "migrate", ours, theirs, func() error {
		n, err := io.Copy(to, io.LimitReader(ours, maxDeviceState))
		if n == maxDeviceState {
			return fmt.Errorf("the state of the devices exceeds %d MiB", maxDeviceState>>20)
		}
		return err
	})
}

func (m *qemuProcess) loadDevices(ctx context.Context, from io.Reader) error {
	theirs, ours, err := os.Pipe()
	if err != nil {
		return err
	}
	return m.migrateThrough(ctx, "migrate-incoming", ours, theirs, func() error {
		if _, err := io.Copy(ours, from); !errors.Is(err, unix.EPIPE) { // QEMU reports why it stopped reading
			return err
		}
		return nil
	})
}

// migrateThrough runs migrateDevices while transfer uses our end of a pipe. It closes both ends.
func (m *qemuProcess) migrateThrough(ctx context.Context, name string, ours, theirs *os.File, transfer func() error) error {
	defer context.AfterFunc(ctx, func() { ours.Close() })()
	transferred := make(chan error, 1)
	go func() {
		defer ours.Close()
		transferred <- transfer()
	}()
	err := m.migrateDevices(ctx, name, theirs)
	if err != nil {
		ours.Close()
	}
	if transferErr := <-transferred; err == nil || !errors.Is(transferErr, os.ErrClosed) {
		return errors.Join(err, transferErr)
	}
	return err
}

// migrateDevices saves or loads the device state with the QMP command name. It does not copy the
// memory. It closes state.
func (m *qemuProcess) migrateDevices(ctx context.Context, name string, state *os.File) error {
	defer state.Close()
	capabilities := []map[string]any{{"capability": "x-ignore-shared", "state": true}, {"capability": "events", "state": true}}
	if err := m.requestMigration(ctx, name, capabilities, map[string]any{"max-bandwidth": 10 << 30}, "state", state); err != nil {
		return err
	}
	select {
	case how := <-m.migrated:
		if how != "completed" {
			return fmt.Errorf("qmp %s: %s", name, how)
		}
		return nil
	case <-ctx.Done():
		return fmt.Errorf("qmp %s: %w", name, ctx.Err())
	}
}

// resumeTemplate loads a template and starts the VM. A leased VM stays paused until it has a lease.
func (m *qemuProcess) resumeTemplate(ctx context.Context, t *templates.Template) error {
	if err := m.loadDevices(ctx, io.NewSectionReader(t.Devices, 0, maxDeviceState)); err != nil {
		return err
	}
	m.mu.Lock()
	held := m.held
	m.mu.Unlock()
	if held {
		return nil
	}
	return m.qmp.Execute(ctx, "cont")
}
