package written

import (
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/formthefog/formation/internal/protocol/guestwire"
)

// noisyFolders have only noise. The lists here are short, because a file that is wrongly noise can be lost: LevelDB
// calls its journal *.log.
var noisyFolders = []string{
	"/tmp", "/run", "/var/tmp", "/var/run", "/var/lock", "/var/log", "/var/cache", "/var/lib/apt/lists",
}

// cacheNames are the names of folders that have only noise, wherever they are.
var cacheNames = []string{".cache", "__pycache__"}

// isWithin reports whether name is one of the folders, or lies below one.
func isWithin(name string, folders []string) bool {
	return slices.ContainsFunc(folders, func(folder string) bool {
		return name == folder || strings.HasPrefix(name, strings.TrimSuffix(folder, "/")+"/")
	})
}

// isNoise judges one entry. The caller has judged the folders above it.
func (r *record) isNoise(name string, mode fs.FileMode) bool {
	base := path.Base(name)
	switch {
	case isWithin(name, noisyFolders), isWithin(name, r.Ephemeral), guestwire.IsWrittenByAgent(name):
		return true
	case mode.IsDir():
		return slices.Contains(cacheNames, base)
	case mode&(fs.ModeSocket|fs.ModeNamedPipe) != 0, path.Ext(base) == ".pid", base == ".bash_history":
		return true
	}
	folder := path.Base(path.Dir(name))
	return path.Ext(base) == ".log" && (folder == "log" || folder == "logs" || folder == "_logs")
}
