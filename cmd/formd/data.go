package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/cmd/internal/node/self/former"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/automerge"
)

// lockData creates the data directory and locks it for this process.
func lockData(dir string) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		return nil, api.Problemf(api.ExitFailed, "another formd uses %s", dir).
			WithHint("give this formd its own paths: --data DIR --api unix:///PATH")
	}
	return f, nil
}

// shownNetworkName is for people. A public network is called "private", like every network with a root key.
func (d *formd) shownNetworkName() string {
	if d.id.HasPublicTicket() || d.published.Text() != nil {
		return "public"
	}
	return d.id.Name
}

// setFormerNodeAside empties the data folder if form has asked for that, or if the ticket replaces a
// network that was never used.
func (d *formd) setFormerNodeAside() error {
	data := d.cfg.Data
	if former.ReplacesUnusedNetwork(d.cfg, automerge.New(), d.now()) {
		if err := former.Request(data); err != nil {
			return err
		}
	}
	if !former.IsRequested(data) {
		return nil
	}
	if err := stopUnmanagedGuests(context.Background(), data, io.Discard, d.log); err != nil {
		return err
	}
	dir, err := former.Finish(data, d.now())
	if err != nil {
		return fmt.Errorf("set the former node aside: %w", err)
	}
	fmt.Fprintf(d.stderr, "formd: this is a new node; the keys and files of the former one are in %s\n", dir)
	return nil
}
