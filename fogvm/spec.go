package fogvm

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"time"
)

// Files of a run directory.
const (
	specFile   = "vm.json"    // shimSpec: what to run; written by the Manager
	stateFile  = "state.json" // Status: written by the shim
	diskFile   = "disk.raw"
	lockFile   = "shim.lock" // locked by the live shim
	shimLog    = "shim.log"
	consoleLog = "console.log"
	appLog     = "app.log"
	cacheDir   = ".cache"
)

// shimSpec is a VM's definition: everything that its shim needs.
type shimSpec struct {
	VM          VM            `json:"vm"`
	QEMU        string        `json:"qemu"`
	Accel       string        `json:"accel"`
	MayEmulate  bool          `json:"may_emulate,omitempty"` // if KVM hangs the guest
	Initramfs   string        `json:"initramfs"`
	UID         uint32        `json:"uid,omitempty"` // QEMU's; 0: the shim's own
	GID         uint32        `json:"gid,omitempty"`
	StopTimeout time.Duration `json:"stop_timeout"`
	// CounterKHz is the TSC rate for an emulated guest (see package tsc); 0: unknown.
	CounterKHz uint64 `json:"counter_khz,omitempty"`
	// Egress is Config.Egress.
	Egress []netip.Prefix `json:"egress,omitempty"`
	// Bridge is the guest's second network card; nil: it has none.
	Bridge *bridgeCard `json:"bridge,omitempty"`
	// Template is true if the shim inherits a template; see shimMemoryFD.
	Template   bool     `json:"template,omitempty"`
	TemplateID string   `json:"template_id,omitempty"`
	TemplateOf Template `json:"template_of,omitempty"`
}

// makesTemplate reports whether the VM runs only to be saved as a template.
func (s shimSpec) makesTemplate() bool { return s.VM.DiskBytes == 0 }

// writeJSONFile replaces a file atomically, but not durably. That suits the shim's state, which is
// meaningless after a host crash.
func writeJSONFile(path string, v any) error {
	return replaceJSONFile(path, v, func(*os.File) error { return nil })
}

// saveJSONFile replaces a file durably: after a host crash it has the old or the new content.
func saveJSONFile(path string, v any) error {
	if err := replaceJSONFile(path, v, syncFile); err != nil {
		return err
	}
	return syncFolder(filepath.Dir(path))
}

func replaceJSONFile(path string, v any, complete func(*os.File) error) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	tmp, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-*")
	if err != nil {
		return err
	}
	_, err = tmp.Write(data)
	if err == nil {
		err = complete(tmp)
	}
	err = errors.Join(err, tmp.Close())
	if err == nil {
		err = os.Rename(tmp.Name(), path)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("write %s: %w", filepath.Base(path), err), os.Remove(tmp.Name()))
	}
	return nil
}

// syncFile is a variable so that tests can inspect the files at each sync.
var syncFile = (*os.File).Sync

func syncFolder(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	if err := errors.Join(syncFile(f), f.Close()); err != nil {
		return fmt.Errorf("sync %s: %w", filepath.Base(dir), err)
	}
	return nil
}

func readJSONFile(path string, v any) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(data, v); err != nil {
		return fmt.Errorf("read %s: %w", filepath.Base(path), err)
	}
	return nil
}

func readDirIfExists(dir string) ([]os.DirEntry, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return entries, err
}
