package build

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/formthefog/formation/fogvm/build/buildplan"
	"github.com/formthefog/formation/store/formfile"
)

// runWithMounts runs a command with its mounts. inputs comes from findInputs.
func (s *sources) runWithMounts(ctx context.Context, c helperCall, mounts []buildplan.Mount, inputs []*tree) (_ reply, err error) {
	run := c.req.Run
	for i, m := range mounts {
		req := mountRequest{Mount: m}
		switch m.Type {
		case formfile.MountSecret:
			value, given := s.secrets[m.ID]
			if !given {
				s.ctxDir.addWarning("RUN mounts the secret %s, and the build was not given it", m.ID)
				continue
			}
			if m.Env != "" {
				run.SecretEnv = append(run.SecretEnv, m.Env+"="+string(value))
			}
			if m.Target == "" {
				continue
			}
			req.Content, req.ReadOnly = value, true
		case formfile.MountBind:
			if req.Stack, err = s.openTree(ctx, inputs[i]); err != nil {
				return reply{}, err
			}
			upper, err := s.newFolder()
			if err != nil {
				return reply{}, err
			}
			req.Dir = filepath.Dir(upper)
		case formfile.MountCache:
			var release func() error
			if req.Dir, release, err = s.lockCache(ctx, m, inputs[i]); err != nil {
				return reply{}, fmt.Errorf("cache mount %s: %w", m.Target, err)
			}
			defer closeWith(release, &err)
		}
		run.Mounts = append(run.Mounts, req)
	}
	return s.ws.spawn.runHelper(ctx, c)
}

// cacheFolder is the content of a cache mount, in the folder of its step.
const cacheFolder = "/cache"

// lockCache returns the folder of a cache mount, or a private one while another build uses it. A
// cache is stored, evicted and pruned like a step. The caller must call release.
func (s *sources) lockCache(ctx context.Context, m buildplan.Mount, first *tree) (dir string, release func() error, err error) {
	key := newKey("cache", m.ID, first.id, m.Source, fmt.Sprint(m.UID, m.GID, m.Mode)).hexSum()
	cache, ok := s.ws.lookupStep(key, s.store)
	if !ok {
		if dir, err = s.makeCache(ctx, m, first); err != nil {
			return "", nil, err
		}
		cache = &cachedStep{Text: "cache mount " + m.ID, Kept: true}
		if err := s.ws.commitStep(ctx, dir, key, cache); err != nil {
			return "", nil, err
		}
	}
	lock, err := tryLock(filepath.Join(cache.dir, "lock"))
	if errors.Is(err, errLocked) {
		dir, err = s.makeCache(ctx, m, first)
		return filepath.Join(dir, "fs", "upper", cacheFolder), func() error { return nil }, err
	} else if err != nil {
		return "", nil, err
	}
	return cache.upperDir() + cacheFolder, func() error { return s.releaseCache(ctx, cache, lock) }, nil
}

// makeCache creates a cache with its owner or initial content, in a new stepDir.
func (s *sources) makeCache(ctx context.Context, m buildplan.Mount, first *tree) (string, error) {
	dir, err := s.ws.stepDir()
	if err != nil {
		return "", err
	}
	req := request{Work: filepath.Join(dir, "fs")}
	if req.Stack, err = s.openTree(ctx, imageTree(nil)); err != nil {
		return "", err
	}
	action := buildplan.Action{Kind: buildplan.MakeDir, Dest: cacheFolder, Owner: fmt.Sprintf("%d:%d", m.UID, m.GID), Mode: int(m.Mode)}
	if m.From != nil {
		action = buildplan.Action{Kind: buildplan.Copy, Dest: cacheFolder, Source: m.Source, Mode: -1, FollowLinks: true}
	}
	return dir, s.applyActions(ctx, req, []buildplan.Action{action}, []*tree{first})
}

func (s *sources) releaseCache(ctx context.Context, cache *cachedStep, lock *os.File) (err error) {
	defer closeWith(lock.Close, &err)
	if ctx.Err() != nil {
		return nil // the next build measures it
	}
	rep, err := s.ws.spawn.runHelper(ctx, helperCall{req: request{Mode: modeMeasure, Target: cache.upperDir()}})
	if err != nil {
		return err
	}
	cache.Bytes = rep.Bytes
	return writeMeta(cache.dir, cache)
}
