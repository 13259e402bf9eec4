package fogvm

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// A template is a machine that has booted as far as needs no writable disk: its memory, and
// the state of its devices. Both are files in memory that nobody can change any more, so a
// guest that breaks out of QEMU changes nothing of what later machines start from. Machines
// share the pages of the memory that they do not write to.
//
// The memory's file has holes. Linux fills one with zeros when a machine first touches it,
// and charges that machine's cgroup. So a template grows up to its machine's whole memory.
type template struct {
	id              string
	of              Template
	memory, devices *os.File
}

// open gives a hold on the template that lasts when t is closed.
func (t *template) open() (*template, error) {
	memory, err := t.ram()
	if err != nil {
		return nil, err
	}
	devices, err := again(t.devices, os.O_RDONLY)
	if err != nil {
		return nil, errors.Join(err, memory.Close())
	}
	return &template{id: t.id, of: t.of, memory: memory, devices: devices}, nil
}

// ram opens the memory anew, as each QEMU needs it.
func (t *template) ram() (*os.File, error) { return again(t.memory, os.O_RDWR) }

// again opens a file anew, with a place of its own to read from.
func again(f *os.File, flag int) (*os.File, error) {
	return os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", f.Fd()), flag, 0)
}

func (t *template) close() error { return errors.Join(t.memory.Close(), t.devices.Close()) }

// inheritedTemplate is what a shim was given on these descriptors.
func inheritedTemplate(of Template, memory, devices int) *template {
	unix.CloseOnExec(memory)
	unix.CloseOnExec(devices)
	return &template{of: of, memory: os.NewFile(uintptr(memory), "memory"), devices: os.NewFile(uintptr(devices), "devices")}
}

// migrate moves the state of the devices by QEMU's command name. The memory stays where it
// is. QEMU writes to, or reads from, the file.
func (m *machine) migrate(ctx context.Context, name string, state *os.File) error {
	defer state.Close()
	type capability = map[string]any
	steps := []struct {
		command   string
		arguments map[string]any
		file      *os.File
	}{
		{"migrate-set-capabilities", map[string]any{"capabilities": []capability{
			{"capability": "x-ignore-shared", "state": true}, {"capability": "events", "state": true},
		}}, nil},
		{"migrate-set-parameters", map[string]any{"max-bandwidth": 10 << 30}, nil},
		{"getfd", map[string]any{"fdname": "state"}, state},
		{name, map[string]any{"uri": "fd:state"}, nil},
	}
	for _, s := range steps {
		if err := m.qmp.with(ctx, s.command, s.arguments, s.file); err != nil {
			return err
		}
	}
	select {
	case how := <-m.moved:
		if how != "completed" {
			return fmt.Errorf("qmp %s: %s", name, how)
		}
		return nil
	case <-ctx.Done():
		return fmt.Errorf("qmp %s: %w", name, ctx.Err())
	}
}

// restore has a new machine go on from a template. A fenced one waits for its lease.
func (m *machine) restore(ctx context.Context, t *template) error {
	state, err := again(t.devices, os.O_RDONLY)
	if err != nil {
		return err
	}
	if err := m.migrate(ctx, "migrate-incoming", state); err != nil {
		return err
	}
	m.mu.Lock()
	held := m.held
	m.mu.Unlock()
	if held {
		return nil
	}
	return m.qmp.execute(ctx, "cont")
}
