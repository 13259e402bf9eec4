package written

import (
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// noisyFolders have only noise. The lists here are short, because a file that is wrongly noise can be lost: LevelDB
// calls its journal *.log.
var noisyFolders = []string{
	"/tmp", "/run", "/var/tmp", "/var/run", "/var/lock", "/var/log", "/var/cache", "/var/lib/apt/lists",
}

// cacheNames are the names of folders that have only noise, wherever they are.
var cacheNames = []string{".cache", "__pycache__"}

// frameworkCaches are the folders of an app in which Symfony, Laravel, Rails and Next.js keep what they have compiled,
// often without ever comparing it with its source again.
var frameworkCaches = []string{"var/cache", "bootstrap/cache", "storage/framework/views", "tmp/cache", ".next/cache"}

// isWithin reports whether name is one of the folders, or lies below one.
func isWithin(name string, folders []string) bool {
	return slices.ContainsFunc(folders, func(folder string) bool {
		rest, has := strings.CutPrefix(name, folder)
		return has && (rest == "" || rest[0] == '/' || folder == "/")
	})
}

// isNoise judges one entry by the rules that hold for every app. The caller has judged the folders above it.
func isNoise(name string, mode fs.FileMode) bool {
	base := path.Base(name)
	switch {
	case isWithin(name, noisyFolders), guestwire.IsWrittenByAgent(name), strings.HasSuffix(name, guestwire.DraftSuffix):
		return true
	case mode.IsDir():
		return slices.Contains(cacheNames, base)
	case mode&(fs.ModeSocket|fs.ModeNamedPipe) != 0, path.Ext(base) == ".pid", base == ".bash_history":
		return true
	case strings.HasSuffix(base, "-shm"): // SQLite rebuilds this index from its journal
		return true
	}
	stem, isLog := strings.CutSuffix(base, ".log")
	if !isLog || strings.Trim(stem, "0123456789") == "" { // LevelDB and Kafka number their files
		return false
	}
	folder := path.Base(path.Dir(name))
	return folder == "log" || folder == "logs" || folder == "_logs"
}
