package clienttest

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// PutDatabase stores a pack with a volume, and with this REPLICATE unless it is "".
func PutDatabase(t *testing.T, c *client.Client, files, replicate string) cid.Cid {
	t.Helper()
	id := PutPack(t, c, files)
	must(t, c.WithStore(t.Context(), func(s *store.Store) error {
		root, err := s.Pack(t.Context(), id)
		must(t, err)
		next := *root
		next.Run.Volumes, next.Run.Replicate = []storerun.Volume{{Path: "/data", Bytes: 1 << 30}}, Replication(t, replicate)
		id, err = s.PutPack(t.Context(), next, OwnerKey)
		return err
	}))
	return id
}

// Replication parses the value of a REPLICATE instruction, which may be "".
func Replication(t *testing.T, text string) (r storerun.Replication) {
	t.Helper()
	if text != "" {
		var err error
		r, err = storerun.ParseReplication(text)
		must(t, err)
	}
	return r
}

// PutPack stores a pack named web whose only layer has this content.
func PutPack(t *testing.T, c *client.Client, files string) (id cid.Cid) {
	t.Helper()
	must(t, c.WithStore(t.Context(), func(s *store.Store) error {
		image := func(kind, format, content string) rootnode.Entry {
			path := filepath.Join(t.TempDir(), kind)
			must(t, os.WriteFile(path, []byte(content), 0o600))
			e, err := s.AddImage(t.Context(), path, kind, format)
			must(t, err)
			return e
		}
		base, err := s.PutBase(t.Context(),
			rootnode.Base{Name: "test:1", Kernel: image("kernel", "vmlinuz", "k"), Rootfs: image("rootfs", "squashfs", "r")}, OwnerKey)
		must(t, err)
		id, err = s.PutPack(t.Context(), rootnode.Root{
			Name: "web", Base: base, Layers: []rootnode.Entry{image("layer", "squashfs", files)},
			Run: rootnode.RunConfig{VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30, Entrypoint: []string{"/bin/true"}},
		}, OwnerKey)
		return err
	}))
	return id
}
