package guest

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// Nested mounts come before their parents.
func TestDiskMounts(t *testing.T) {
	table := filepath.Join(t.TempDir(), "mountinfo")
	text := `22 1 0:20 / / rw - tmpfs tmpfs rw
30 22 254:0 / /run/formation/disk rw,noatime shared:5 - ext4 /dev/vda rw
31 22 0:30 / /oldroot rw - overlay overlay rw
32 31 0:5 / /oldroot/my\040folder rw - tmpfs tmpfs rw
33 22 0:6 / /proc rw - proc proc rw
`
	check(t, os.WriteFile(table, []byte(text), 0o600))
	got, err := diskMounts(table)
	if want := []string{"/oldroot/my folder", "/oldroot", "/run/formation/disk"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("%q, %v", got, err)
	}
}
