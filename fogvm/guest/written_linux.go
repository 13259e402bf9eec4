package guest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guest/written"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store/run"
)

const (
	// longestStartUp ends the start-up of an app that does not become ready, because people may use it all the same.
	longestStartUp = 5 * time.Minute
	// The agent looks for data, and records the disk, at these intervals. It waits longer if that takes more than
	// 1/restFactor of its time.
	lookInterval, recordInterval = 2 * time.Second, time.Minute
	restFactor                   = 100
)

// describePack describes the lowers of one root file system. serials are those of all the VM's layers. The folder of
// each such layer is named after its index.
func describePack(lowers, serials []string) written.Pack {
	pack := written.Pack{Name: strings.Join(serials, "\n")}
	for _, lower := range lowers {
		var hash string
		if i, err := strconv.Atoi(strings.TrimPrefix(filepath.Base(lower), ".")); err == nil && i < len(serials) {
			_, hash, _ = strings.Cut(serials[i], ".") // see guestwire.LayerSerialOf
		}
		pack.Layers = append(pack.Layers, written.Layer{ID: hash, Folder: lower})
	}
	return pack
}

// fitDisk prepares a disk for its pack, before the overlay is mounted. settings is nil unless the release is known already.
func fitDisk(disk string, pack written.Pack, settings *run.Settings) error {
	lowers, err := written.ListPackFolders(disk, pack)
	if err != nil {
		return err
	}
	if err := mountReadOnly(lowers, filepath.Join(disk, written.PackFolder)); err != nil {
		return err
	}
	if settings != nil {
		if err := written.SetEphemeral(disk, settings.Ephemeral); err != nil {
			return err
		}
	}
	isOtherPack, err := written.Fit(disk, pack)
	if !isOtherPack {
		return err
	}
	return errors.Join(err, forgetUsers(disk))
}

// forgetUsers removes the accounts that the agent has made for the previous pack, unless a program has changed an
// account file. The agent then makes those of the new pack.
func forgetUsers(disk string) error {
	untouched, err := findUntouched(disk)
	if err != nil {
		return err
	}
	isTouched := slices.ContainsFunc(accountPaths[:], func(name string) bool { return !untouched[name] })
	isMissing := slices.ContainsFunc(accountPaths[:], func(name string) bool { return !isChanged(disk, name) })
	stale, err := filepath.Glob(filepath.Join(disk, changedFiles, "etc/sudoers.d/formation-*"))
	if isTouched && !isMissing || err != nil {
		return err
	}
	for _, name := range accountPaths {
		if !isTouched {
			stale = append(stale, filepath.Join(disk, changedFiles, name))
		}
	}
	for _, name := range append(stale, filepath.Join(disk, filepath.Base(appliedUsers))) {
		if err := os.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// beginWriting starts to follow the disk. It fails if the app must not start on it. If the agent cannot tell what the
// disk has, the host counts it as data.
func (a *agent) beginWriting(cfg guestwire.Config) error {
	switch {
	case cfg.IsEphemeral() || cfg.IsLocked():
		a.updateCondition(func(c *condition) { c.written = codes.WrittenNothing })
		return nil
	case cfg.Hold != nil: // its configuration lacks the mounts and the services
		return nil
	}
	mounted := cfg.MountedPaths()
	merged := lists.Filter(mounted, func(name string) bool {
		return slices.ContainsFunc(cfg.Data.Seeds, func(s run.Seed) bool { return s.Target == name })
	})
	var carried []string
	for _, s := range cfg.Data.Seeds {
		carried = append(carried, lists.Map(s.Carry, func(c run.Carry) string { return c.From })...)
	}
	disk, hidden, err := written.Begin(guestwire.DiskHome, written.Setup{
		Ephemeral: cfg.Ephemeral, Mounted: mounted, Merged: merged, Carried: carried,
		Workdir: cfg.Workdir, Entrypoint: cfg.Entrypoint, RefusesConflicts: cfg.RefusesConflicts,
	})
	if _, conflicts := errors.AsType[written.ConflictError](err); conflicts || errors.Is(err, written.ErrFitAgain) {
		return err
	} else if err != nil {
		a.log.Warn("cannot sort the files of the disk, so all count as data", "err", err)
		return nil
	}
	for _, name := range hidden[:min(len(hidden), guestwire.MaxConflicts)] {
		fmt.Fprintf(a.output, "[%q stays as the app has written it, and hides the release's file]\n", name)
	}
	if len(hidden) > 0 {
		a.updateCondition(func(c *condition) {
			c.hiding = fmt.Sprintf("%.100q stays as the app has written it, and hides the release's file; form logs lists all such files", hidden[0])
		})
	}
	if move := disk.Move(); move != nil {
		text := fmt.Sprintf("the app's earlier data stays in %.100q, and this release runs in %.100q", move.From, move.To)
		if move.To == "" {
			text = fmt.Sprintf("a mount hides the app's earlier data in %.100q", move.From)
		}
		fmt.Fprintf(a.output, "[%s]\n", text)
		a.updateCondition(func(c *condition) { c.hiding = text })
	}
	a.written.Store(disk)
	return nil
}

// followWriting reports what the programs write, from now on.
func (a *agent) followWriting(acc login.Account) {
	disk := a.written.Load()
	if disk == nil {
		return
	}
	if a.isSuccessor { // the programs run already
		a.warnOfDisk(disk.EndStartUp(time.Time{}))
	} else {
		a.warnOfDisk(disk.StartPrograms(written.User{UID: uint32(acc.UID), GID: uint32(acc.GID)}))
	}
	a.lookAtDisk(disk)
	a.workers.Go(func() {
		starting, cancel := context.WithTimeout(a.appCtx, longestStartUp)
		defer cancel()
		at, isReady := wakeup.Receive(starting, a.firstReady)
		if !isReady && a.appCtx.Err() != nil {
			return // endWriting follows
		} else if !isReady {
			at = time.Now()
		}
		a.warnOfDisk(disk.EndStartUp(at))
		a.workers.Go(func() {
			repeatGently(a.appCtx, recordInterval, func() bool { return a.warnOfDisk(disk.Record(false)) })
		})
		if mayGrow := func() bool { return a.lookAtDisk(disk) != codes.WrittenData }; mayGrow() {
			repeatGently(a.appCtx, lookInterval, mayGrow)
		}
	})
}

// repeatGently calls do after each pause, until do returns false or ctx ends.
func repeatGently(ctx context.Context, interval time.Duration, do func() (again bool)) {
	for pause := interval; wakeup.Sleep(ctx, pause); {
		began := time.Now()
		if !do() {
			return
		}
		pause = max(interval, min(restFactor*time.Since(began), 30*interval))
	}
}

// lookAtDisk publishes and returns what the disk has.
func (a *agent) lookAtDisk(disk *written.Disk) codes.Written {
	a.looking.Lock()
	defer a.looking.Unlock()
	level, err := disk.Level()
	if !a.warnOfDisk(err) {
		level = codes.WrittenData
	}
	if a.systemd != nil { // its services go on after the agent's last report
		level = level.With(codes.WrittenAtStartUp)
	}
	a.mu.Lock()
	isNews := a.cond.written != level
	a.cond.written = level
	a.mu.Unlock()
	if isNews {
		a.publishStatus()
	}
	return level
}

// endWriting records the disk once the programs have ended, and gives the host the last word on it.
func (a *agent) endWriting() {
	if disk := a.written.Load(); disk != nil {
		a.warnOfDisk(errors.Join(disk.EndStartUp(time.Now()), disk.Record(a.systemd == nil)))
		a.lookAtDisk(disk)
	}
	isLast := a.systemd == nil && a.services.Load().hasWrittenAll()
	a.updateCondition(func(c *condition) { c.hasWrittenAll = isLast })
}

func (a *agent) warnOfDisk(err error) (ok bool) {
	if err != nil {
		a.log.Warn("cannot sort the files of the disk", "err", err)
	}
	return err == nil
}

// serveWritten carries out guestwire.WrittenName.
func (a *agent) serveWritten(out *guestwire.FrameWriter) error {
	a.mu.Lock()
	level := a.cond.written
	a.mu.Unlock()
	if disk := a.written.Load(); disk != nil && level != "" { // else the programs have yet to start
		level = a.lookAtDisk(disk)
	}
	return errors.Join(out.Send(guestwire.FrameStdout, []byte(level)), out.SendExit(0))
}

// serveConflicts carries out guestwire.FindConflictsName.
func (a *agent) serveConflicts(stream net.Conn, out *guestwire.FrameWriter) error {
	disk, found := a.written.Load(), map[string]bool{}
	err := guestwire.ReadPackFiles(&framedInput{stream: stream, out: out}, func(f guestwire.PackFile) error {
		if disk == nil || len(found) == guestwire.MaxConflicts {
			return nil
		}
		name, err := disk.FindConflict(f)
		if name == "" || found[name] {
			return err
		}
		found[name] = true
		return out.Send(guestwire.FrameStdout, []byte(strconv.Quote(name)+"\n"))
	})
	if err != nil {
		return out.SendError(err)
	}
	return out.SendExit(0)
}

// framedInput is the standard input of a command that is built into the agent.
type framedInput struct {
	stream io.Reader
	out    *guestwire.FrameWriter
	rest   []byte
}

func (in *framedInput) Read(p []byte) (int, error) {
	for len(in.rest) == 0 {
		kind, payload, err := guestwire.ReadFrame(in.stream)
		switch {
		case err != nil:
			return 0, errors.Join(io.ErrUnexpectedEOF, err)
		case kind == guestwire.FrameEOF:
			return 0, io.EOF
		case kind == guestwire.FrameStdin:
			in.rest = payload
			if err := in.out.SendTaken(guestwire.StdinCost(len(payload))); err != nil {
				return 0, err
			}
		}
	}
	n := copy(p, in.rest)
	in.rest = in.rest[n:]
	return n, nil
}
