package reconcile

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store/whole"
)

// The Vault keeps secrets that other nodes told it in a file for each instance, encrypted to
// this node's key alone: the nodes that the owner encrypted them to may be gone for good when
// all the others lose their power at once. It removes the file when this node wants the
// secrets no more.

// leftFor is how long after a start a file stays that nothing wants: this node may have to
// learn first what it runs.
const leftFor = time.Hour

// boxes are encrypted secrets of one instance by name, as a file has them.
type boxes map[string][]byte

// told reads what was kept of an instance's secrets. Under mu.
func (v *Vault) told(id string) boxes {
	if have, read := v.boxes[id]; read || v.cfg.Dir == "" {
		return have
	}
	out := boxes{}
	b, err := os.ReadFile(filepath.Join(v.cfg.Dir, id))
	if err == nil {
		err = json.Unmarshal(b, &out)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		v.cfg.Logger.Warn("kept secrets cannot be read: other nodes are asked for them", "instance", id, "err", err)
	}
	v.boxes[id] = out
	return out
}

// changedSecrets has the file of an instance's secrets written anew. Under mu.
func (v *Vault) changedSecrets(id string) {
	if v.cfg.Dir != "" {
		v.unwritten[id] = true
		poke(v.wake)
	}
}

// write brings the files up to date.
func (v *Vault) write() {
	v.mu.Lock()
	frames := map[string]map[string]seal.Frame{}
	for id := range v.unwritten {
		frames[id] = map[string]seal.Frame{}
		for _, c := range v.known[id] {
			if f := v.held[id][c.Name]; f != nil && f.Sum() == c.Sum && !v.reads(c) {
				frames[id][c.Name] = f
			}
		}
	}
	clear(v.unwritten)
	v.mu.Unlock()
	for id, of := range frames {
		if err := v.writeFile(id, of); err != nil {
			v.cfg.Logger.Warn("secrets that other nodes told are not on the disk, and are asked for again after a restart", "instance", id, "err", err)
		}
	}
}

// reads says whether the owner has encrypted a secret to this node.
func (v *Vault) reads(c crdt.Secret) bool {
	_, mine := slices.BinarySearchFunc(c.To, v.self, stmt.Key.Compare)
	return mine
}

func (v *Vault) writeFile(id string, frames map[string]seal.Frame) error {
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
	b, err := json.Marshal(out)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(v.cfg.Dir, 0o700); err != nil {
		return err
	}
	return whole.Write(path, b, 0o600)
}

// clean removes the files of earlier runs that nothing has wanted in this one. Under mu.
func (v *Vault) clean() {
	if v.cfg.Dir == "" || v.cleaned || v.cfg.Now()-v.began < leftFor {
		return
	}
	v.cleaned = true
	files, err := os.ReadDir(v.cfg.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		v.cfg.Logger.Warn("secrets that are not wanted any more", "err", err)
	}
	for _, f := range files {
		if _, wanted := v.known[f.Name()]; !wanted {
			v.changedSecrets(f.Name())
		}
	}
}
