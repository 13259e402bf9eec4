package reconcile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/internal/wakeup"
)

// The SecretStore saves the secrets that it received from other nodes, in one file per instance,
// encrypted to this node's key. Otherwise a power cut on all nodes would lose the secrets if the
// nodes that the owner encrypted them to are gone for good. The file is removed when this node no
// longer needs the secrets.

// unusedFileGrace is how long after a start unused files are kept. The node may first have to learn
// what it runs.
const unusedFileGrace = time.Hour

// boxes are the encrypted secrets of one instance by name: the content of one file.
type boxes map[string][]byte

// savedBoxes returns the saved secrets of an instance. The caller holds mu.
func (v *SecretStore) savedBoxes(id string) boxes {
	if have, read := v.boxes[id]; read || v.cfg.Dir == "" {
		return have
	}
	out := boxes{}
	if err := jsonfile.ReadIfExists(filepath.Join(v.cfg.Dir, id), &out); err != nil {
		v.cfg.Logger.Warn("cannot read saved secrets; asking other nodes for them", "instance", id, "err", err)
	}
	v.boxes[id] = out
	return out
}

// markDirty schedules a rewrite of an instance's file. The caller holds mu.
func (v *SecretStore) markDirty(id string) {
	if v.cfg.Dir != "" {
		v.dirty[id] = true
		wakeup.Send(v.wake)
	}
}

func (v *SecretStore) flushFiles() {
	v.mu.Lock()
	frames := map[string]map[string]seal.Frame{}
	for id := range v.dirty {
		frames[id] = map[string]seal.Frame{}
		for _, c := range v.known[id] {
			if f := v.values[id][c.Name]; f != nil && f.Sum() == c.Sum && !v.isRecipient(c) {
				frames[id][c.Name] = f
			}
		}
		for _, s := range v.former[id].wanted {
			if f := v.former[id].frameOf(s); f != nil {
				frames[id][formerPrefix+s.Name] = f
			}
		}
	}
	clear(v.dirty)
	v.mu.Unlock()
	for id, of := range frames {
		if err := v.writeFile(id, of); err != nil {
			v.cfg.Logger.Warn("cannot save secrets from other nodes; they will be requested again after a restart", "instance", id, "err", err)
		}
	}
}

func (v *SecretStore) isRecipient(c crdt.Secret) bool {
	_, mine := slices.BinarySearchFunc(c.To, v.self, stmt.Key.Compare)
	return mine
}

func (v *SecretStore) writeFile(id string, frames map[string]seal.Frame) error {
	path := filepath.Join(v.cfg.Dir, id)
	if len(frames) == 0 {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	out := boxes{}
	for name, f := range frames {
		box, _, err := seal.Box(f, v.self, nil)
		if err != nil {
			return err
		}
		out[name] = box
	}
	if err := os.MkdirAll(v.cfg.Dir, 0o700); err != nil {
		return err
	}
	return jsonfile.Write(path, out)
}

// removeUnusedFiles schedules the removal of earlier runs' files that this run has not needed. The
// caller holds mu.
func (v *SecretStore) removeUnusedFiles() {
	if v.cfg.Dir == "" || v.cleaned || v.cfg.Now()-v.startedAt < unusedFileGrace {
		return
	}
	v.cleaned = true
	files, err := os.ReadDir(v.cfg.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		v.cfg.Logger.Warn("cannot list saved secrets to remove unused ones", "err", err)
	}
	for _, f := range files {
		if _, wanted := v.known[f.Name()]; !wanted {
			v.markDirty(f.Name())
		}
	}
}
