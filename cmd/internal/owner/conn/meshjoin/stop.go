package meshjoin

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"syscall"

	"github.com/formthefog/formation/cmd/internal/owner/conn/markedlines"
	"github.com/formthefog/formation/cmd/internal/owner/conn/meshagent"
	"github.com/formthefog/formation/wg/splitdns"
)

// runLock names the lock that [Run] holds until it has undone its changes.
const runLock = "run"

func markedFile(path string) markedlines.File {
	return markedlines.File{Path: path, Lock: PrivateDir + "/files.lock"}
}

// Stop ends the interface's process, and undoes the changes of one that was killed. It reports
// whether a process was running.
func Stop(ctx context.Context, j Join) (stopped bool, err error) {
	place, err := j.Location()
	if err != nil {
		return false, err
	}
	err = meshagent.Stop(ctx, place.Socket())
	dead := errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED)
	if err != nil && !dead {
		return false, err
	}
	if err := place.WaitForExit(ctx); err != nil {
		return false, err
	}
	unlock, err := place.Lock(ctx, runLock)
	if err != nil {
		return false, err
	}
	defer unlock()
	resolver, err := splitdns.New(splitdns.Config{State: place.File("dns")})
	if err != nil {
		return false, err
	}
	return !dead, errors.Join(resolver.Undo(ctx), Clean())
}

// Clean removes the names of interfaces that ended by a kill or a power cut. It needs root.
func Clean() error {
	if !splitdns.SameNetworkAsInit() {
		return nil
	}
	if err := os.MkdirAll(PrivateDir, 0o700); err != nil {
		return err
	}
	gone := func(name string) bool { return !Exists(name) }
	return errors.Join(markedFile(hostsFile).RemoveIf(gone), markedFile(KnownHosts).RemoveIf(gone))
}
