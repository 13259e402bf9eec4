package embedded

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"

	"github.com/formthefog/formation/internal/wakeup"
)

// ControlDir is where wg and wgctrl look for a device's socket by name. A whole mount namespace
// shares it, so devices of the same name conflict even if their network namespaces differ.
const ControlDir = "/var/run/wireguard"

// maxControlClients limits the concurrent clients of the control socket.
const maxControlClients = 16

// Serve answers wg and wgctrl on the control socket until ctx or the device ends. It needs root.
func (d *Device) Serve(ctx context.Context) error {
	serve, err := d.ListenControl()
	if err != nil {
		return err
	}
	return serve(ctx)
}

// ListenControl is Serve in two steps: the socket exists when it returns. The caller must
// call serve, which closes the socket.
func (d *Device) ListenControl() (serve func(context.Context) error, err error) {
	l, err := listenControl(d.name)
	if err != nil {
		return nil, fmt.Errorf("wg: control socket of %s: %w", d.name, err)
	}
	return func(ctx context.Context) error { return d.serveControl(ctx, l) }, nil
}

func (d *Device) serveControl(ctx context.Context, l net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		wakeup.Wait(ctx, d.dev.Wait())
		l.Close() // makes Accept below return
	}()
	var clients sync.WaitGroup
	defer clients.Wait()
	slots := make(chan struct{}, maxControlClients)
	for {
		c, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("wg: control socket of %s: %w", d.name, err)
		}
		if !wakeup.TryPut(slots, struct{}{}) {
			c.Close()
			continue
		}
		stop := context.AfterFunc(ctx, func() { c.Close() })
		clients.Go(func() {
			defer func() { <-slots }()
			defer stop()
			d.dev.IpcHandle(c) // closes c
		})
	}
}

// listenControl creates the control socket, and replaces a stale one.
func listenControl(name string) (net.Listener, error) {
	if err := os.MkdirAll(ControlDir, 0o755); err != nil {
		return nil, err
	}
	path := filepath.Join(ControlDir, name+".sock")
	if c, err := net.Dial("unix", path); err == nil {
		c.Close()
		return nil, fmt.Errorf("%s is in use by another device of that name", path)
	}
	// wg deletes a socket that refuses it, so the socket gets its name once it listens.
	hidden := filepath.Join(ControlDir, "."+rand.Text())
	l, err := net.Listen("unix", hidden)
	if err != nil {
		return nil, err
	}
	if err = os.Chmod(hidden, 0o600); err == nil {
		err = os.Rename(hidden, path)
	}
	if err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return renamedListener{l, path}, nil
}

// renamedListener removes its socket under the new name when it is closed.
type renamedListener struct {
	net.Listener
	path string
}

func (l renamedListener) Close() error { return errors.Join(os.Remove(l.path), l.Listener.Close()) }
