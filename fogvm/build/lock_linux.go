package build

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/formthefog/formation/fogvm/build/lockfile"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// locks reports whether the build locks the packages of a step.
func (b *builder) locks(s *plannedStep) bool {
	return b.Packages != nil && s.step.Op == formfile.OpInstall
}

// imageFiles identifies the files of an image in a lock.
func imageFiles(layers []rootnode.Entry) string {
	k := newSourceHash()
	for _, e := range layers {
		k.add(cmp.Or(string(e.Files), string(e.SHA256)))
	}
	return k.hexSum()
}

// applyLock gives each INSTALL its part of the lock, up to the first INSTALL that has changed. The
// later ones depend on the packages of that one.
func (b *builder) applyLock() error {
	var rest []lockfile.Install
	if b.Lock != nil && b.Lock.Base == b.baseFiles {
		rest = b.Lock.Installs
	}
	for i := range b.plan {
		switch s := &b.plan[i]; {
		case !b.locks(s):
		case len(rest) > 0 && slices.Equal(rest[0].Words, s.step.Install):
			s.locked, rest = &rest[0], rest[1:]
		case b.Rebuild != nil:
			return &LockError{File: b.File.Source, Pos: s.step.Pos, Unlocked: true}
		default:
			rest = nil
		}
	}
	return nil
}

// fitsLock reports whether a cached step has installed the locked packages.
func (s *plannedStep) fitsLock(c *cachedStep) bool {
	return s.locked == nil || c.Install != nil && slices.Equal(c.Install.Packages, s.locked.Packages)
}

// runInstall executes an INSTALL, from the kept packages if the store has them. It returns the
// stepDir with the result.
func (b *builder) runInstall(ctx context.Context, s *plannedStep, info StepInfo) (dir string, err error) {
	if s.locked != nil {
		kept, err := b.Packages.KeptPackages(s.locked.Digest())
		switch {
		case err == nil:
			dir, rep, err := b.tryInstall(ctx, s, info, &kept)
			if err == nil || rep.Started || b.Rebuild != nil || ctx.Err() != nil {
				return dir, err
			}
			b.Reporter.Output([]byte("[the kept packages do not fit this step; asking the archive]\n"))
		case !errors.Is(err, store.ErrNotFound):
			return "", err
		case b.Rebuild != nil:
			return "", &LockError{File: b.File.Source, Pos: s.step.Pos}
		}
	}
	dir, rep, err := b.tryInstall(ctx, s, info, nil)
	if len(rep.Dropped)+len(rep.Changed) > 0 {
		return "", &LockError{File: b.File.Source, Pos: s.step.Pos, Dropped: rep.Dropped, Changed: rep.Changed}
	}
	if step, ok := errors.AsType[*StepError](err); ok {
		step.Locked = s.locked != nil && !rep.Started
	}
	return dir, err
}

// tryInstall runs apt on the kept packages or, if kept is nil, on the archive. It sets s.installed.
func (b *builder) tryInstall(ctx context.Context, s *plannedStep, info StepInfo, kept *rootnode.Entry) (dir string, rep lockReply, err error) {
	if dir, err = b.ws.stepDir(); err != nil {
		return "", rep, err
	}
	in := &installRun{request: lockRequest{Locked: s.locked, Replay: kept != nil}}
	if in.request.Dir, err = b.newFolder(); err != nil {
		return "", rep, err
	}
	if kept != nil {
		name, err := b.Store.Path(*kept)
		if err != nil {
			return "", rep, err
		}
		if in.kept, err = os.Open(name); err != nil {
			return "", rep, err
		}
		defer in.kept.Close()
	}
	if err := b.runCommand(ctx, s, info, dir, in); err != nil {
		return "", in.reply, err
	}
	if s.unlockable = in.reply.Unlockable; s.unlockable != "" {
		return dir, in.reply, nil
	}
	s.installed = &lockfile.Install{Words: s.step.Install, Packages: in.reply.Packages, Resolved: time.Now().UTC().Truncate(24 * time.Hour)}
	if s.locked != nil {
		s.installed.Resolved = s.locked.Resolved
	}
	if kept == nil {
		if err := b.keepPackages(ctx, s.installed, filepath.Join(in.request.Dir, keptName)); err != nil {
			return "", in.reply, b.atStep(s, fmt.Errorf("keep the packages: %w", err))
		}
	}
	return dir, in.reply, nil
}

// An installRun is the input and output of one INSTALL whose packages are locked.
type installRun struct {
	request lockRequest
	kept    *os.File // if request.Replay
	reply   lockReply
}

func (b *builder) keepPackages(ctx context.Context, in *lockfile.Install, file string) error {
	// The step could write to the folder, and a link would lead to a file of the host.
	if st, err := os.Lstat(file); err != nil {
		return err
	} else if !st.Mode().IsRegular() {
		return errors.New("the step has replaced their file")
	}
	e, err := b.Store.AddImage(ctx, file, "packages", "tar.zst")
	if err != nil {
		return err
	}
	return b.Packages.KeepPackages(in.Digest(), e)
}

// recordInstall notes the packages of a step that has run or come from the cache.
func (b *builder) recordInstall(s *plannedStep, c *cachedStep) {
	switch {
	case !b.locks(s):
	case c.Install == nil:
		b.unlocked = true
		why := cmp.Or(c.Unlockable, "an older form has cached this INSTALL; --no-cache takes the newest ones and locks them")
		b.warnings = append(b.warnings,
			fmt.Sprintf("%s:%d:%d: warning: the packages are not locked, because %s", b.File.Source, s.step.Pos.Line, s.step.Pos.Col, why))
	case s.locked != nil && s.fitsLock(c):
		b.installs = append(b.installs, *s.locked) // with the day of the lock, not of the cache
	default:
		b.installs = append(b.installs, *c.Install)
	}
}

// hashSource adds a step and the files that it reads to the digest of the source. Comments and
// line ends of the Formfile do not count.
func (b *builder) hashSource(s *plannedStep) {
	k := b.source
	k.add(string(s.step.Op), s.runsAs())
	k.addList(s.dirs)
	switch s.step.Op {
	case formfile.OpCopy:
		s.copyKey(k, accounts{})
	case formfile.OpInstall:
		k.addList(s.step.Install)
	case formfile.OpRun:
		k.add(s.step.Workdir)
		k.addList(s.step.Run)
		for _, v := range s.step.Env {
			k.add(v.Key, v.Value)
		}
		for i, m := range s.step.Mounts {
			k.add(m.Type, m.Target)
			if m.Type == formfile.MountBind {
				k.add(m.Source, string(b.mountInputs[i].content))
			}
		}
	}
}

// finishSource returns the pack's record of its source, and the lock. Both are nil unless all
// packages are known.
func (b *builder) finishSource() (*rootnode.SourceRecord, *lockfile.Lock) {
	if b.Packages == nil || b.unlocked {
		return nil, nil
	}
	source := &rootnode.SourceRecord{}
	for _, in := range b.installs {
		source.Installs = append(source.Installs, in.Digest())
		b.source.add(string(in.Digest()))
	}
	source.Digest = b.source.h.Sum(nil)
	return source, &lockfile.Lock{Base: b.baseFiles, Installs: b.installs}
}
