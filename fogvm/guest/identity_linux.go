package guest

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// A clone or a restore gives a VM the disk of another. The guest then drops what identified the
// other VM, and creates its own as on an empty disk.

// diskUser is the VM that last booted with a disk. The pin of the mesh has the same keys, and stands
// in on a stored disk that lacks diskUserFile.
type diskUser struct {
	Instance string   `json:"instance"`
	Slot     int      `json:"slot"`
	Node     stmt.Key `json:"node,omitzero"`
}

const diskUserFile = "replica.json"

// claimDisk makes the disk that is mounted at disk belong to this VM. root is the VM's root folder.
func claimDisk(disk, root string, cfg guestwire.Config) error {
	me := diskUser{Instance: cfg.Instance, Slot: cfg.Slot}
	if cfg.Mesh != nil {
		me.Node = cfg.Mesh.Node
	}
	mesh := filepath.Join(disk, filepath.Base(meshHome))
	last, err := readDiskUser(filepath.Join(disk, diskUserFile), filepath.Join(mesh, "pin.json"))
	if err != nil {
		return err
	}
	var foreign []string
	if last != nil && *last != me { // the mesh accepts only the node of the disk's first boot
		foreign = append(foreign, mesh)
	}
	if last != nil && (last.Instance != me.Instance || last.Slot != me.Slot) {
		foreign = append(foreign, filepath.Join(disk, filepath.Base(guestwire.HostKeyPath)), filepath.Join(root, "etc/machine-id"))
		dbus := filepath.Join(root, "var/lib/dbus/machine-id")
		if info, err := os.Lstat(dbus); err == nil && info.Mode().IsRegular() { // usually a link to the other
			foreign = append(foreign, dbus)
		}
	}
	for _, path := range foreign {
		if err := os.RemoveAll(path); err != nil {
			return fmt.Errorf("drop the identity of the VM that this disk was copied from: %w", err)
		}
	}
	return saveDiskUser(disk, me)
}

func saveDiskUser(disk string, me diskUser) error {
	text, err := json.Marshal(me)
	if err != nil {
		return err
	}
	return writeFile(filepath.Join(disk, diskUserFile), string(text), 0o600)
}

// readDiskUser reads the first of the files that is intact. It returns nil if there is none.
func readDiskUser(paths ...string) (*diskUser, error) {
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		if user := new(diskUser); json.Unmarshal(text, user) == nil { // a power cut may leave it empty
			return user, nil
		}
	}
	return nil, nil
}
