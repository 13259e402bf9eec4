package guest

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
)

func TestCopiedDiskLosesTheIdentityOfItsOriginal(t *testing.T) {
	all := []string{"etc/machine-id", "mesh/key", "ssh_host_ed25519_key", "var/lib/dbus/machine-id"}
	on := func(instance string, slot int, node byte) guestwire.Config {
		return guestwire.Config{Instance: instance, Slot: slot, Mesh: &guestwire.MeshConfig{Node: stmt.Key{node}}}
	}
	for _, c := range []struct {
		what  string
		next  guestwire.Config
		stays []string
	}{
		{"the same replica", on("a", 0, 1), all},
		{"the same replica on another node", on("a", 0, 2), slices.Delete(slices.Clone(all), 1, 2)},
		{"another replica", on("a", 1, 1), nil},
		{"a clone", on("b", 0, 1), nil},
	} {
		for _, hasOnlyPin := range []bool{false, true} {
			dir := t.TempDir()
			write := func(name, text string) {
				if err := replaceFile(filepath.Join(dir, name), text, 0o600); err != nil {
					t.Fatal(err)
				}
			}
			if hasOnlyPin {
				write("mesh/pin.json", `{"network":"n","instance":"a","slot":0,"node":"`+stmt.Key{1}.String()+`"}`)
			} else if err := claimDisk(dir, dir, on("a", 0, 1)); err != nil {
				t.Fatal(err)
			}
			for _, want := range [][]string{c.stays, all} { // the second boot keeps the new identity
				for _, name := range all {
					write(name, "x")
				}
				if err := claimDisk(dir, dir, c.next); err != nil {
					t.Fatal(err)
				}
				left := slices.DeleteFunc(slices.Clone(all), func(name string) bool {
					_, err := os.Stat(filepath.Join(dir, name))
					return err != nil
				})
				if !slices.Equal(left, want) {
					t.Errorf("%s (disk with only the pin: %v) keeps %v, want %v", c.what, hasOnlyPin, left, want)
				}
			}
		}
	}
}
