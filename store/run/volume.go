package run

import (
	"fmt"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/formthefog/formation/internal/lists"
)

// Limits of volumes.
const (
	MaxVolumes     = 16
	MinVolumeBytes = 1 << 30
	MaxVolumeBytes = 65535 << 30
)

// Volume is a folder of an instance whose content outlives releases. All volumes of a replica share
// one disk, whose size is the sum of theirs.
type Volume struct {
	Path  string `json:"path" cbor:"path"`   // absolute and clean
	Bytes uint64 `json:"bytes" cbor:"bytes"` // whole MiB
}

func (v Volume) String() string {
	if v.Bytes%(1<<30) == 0 {
		return fmt.Sprintf("%s %dG", v.Path, v.Bytes>>30)
	}
	return fmt.Sprintf("%s %dM", v.Path, v.Bytes>>20)
}

// Folder returns the name of the volume's folder on the volume disk.
func (v Volume) Folder() string { return url.PathEscape(v.Path) }

// VolumeBytes returns the size of the volume disk, or 0 without volumes.
func (s Settings) VolumeBytes() uint64 {
	return lists.Sum(s.Volumes, func(v Volume) uint64 { return v.Bytes })
}

// systemFolders belong to the guest system or its packages. A volume there would hide the files
// that each start or release provides.
var systemFolders = []string{"/", "/bin", "/boot", "/etc", "/lib", "/lib32", "/lib64", "/sbin", "/usr", "/var", "/var/lib", "/var/lib/dpkg"}

// volatileFolders are recreated at each start of the VM.
var volatileFolders = []string{"/dev", "/proc", "/run", "/sys", "/var/run"}

func (v Volume) validate() error {
	const longest = 255 // maximum length of a file name
	switch {
	case !strings.HasPrefix(v.Path, "/") || path.Clean(v.Path) != v.Path:
		return fmt.Errorf("VOLUME %.80q is not an absolute path", v.Path)
	case strings.ContainsAny(v.Path, "*?[\\") || strings.ContainsFunc(v.Path, func(r rune) bool { return r < ' ' || r == 0x7f }) || len(v.Folder()) > longest:
		return fmt.Errorf("VOLUME %.80q: the path is too long, or contains a forbidden character (* ? [ \\)", v.Path)
	case v.Bytes < MinVolumeBytes || v.Bytes > MaxVolumeBytes || v.Bytes%(1<<20) != 0:
		return fmt.Errorf("VOLUME %s has %d bytes; its size must be from 1G to 65535G", v.Path, v.Bytes)
	case slices.Contains(systemFolders, v.Path):
		return fmt.Errorf("VOLUME %s would hide the files that packages and releases put there; name the data folder instead, such as /var/lib/postgresql", v.Path)
	}
	for _, f := range volatileFolders {
		if v.Path == f || strings.HasPrefix(v.Path, f+"/") {
			return fmt.Errorf("VOLUME %s: %s is recreated at each start and cannot keep data", v.Path, f)
		}
	}
	return nil
}

func checkVolumes(volumes []Volume) error {
	if len(volumes) > MaxVolumes {
		return fmt.Errorf("%d volumes: at most %d are allowed", len(volumes), MaxVolumes)
	}
	seen := map[string]bool{}
	var sum uint64
	for _, v := range volumes {
		if err := v.validate(); err != nil {
			return err
		}
		if seen[v.Path] {
			return fmt.Errorf("VOLUME %s is given twice", v.Path)
		}
		seen[v.Path] = true
		if sum += v.Bytes; sum > MaxVolumeBytes {
			return fmt.Errorf("the total size of the volumes exceeds 65535G")
		}
	}
	return nil
}
