package written

import (
	"os"
	"path/filepath"
	"strings"
)

// memoryMaps matches the files that list the memory of each process.
var memoryMaps = "/proc/[0-9]*/maps"

// listMapped returns the paths of the files that a process can write through its memory. Such a write changes the time
// of a file only if the page was clean. A process may have another root, so each path also appears without its first
// folders.
func listMapped() map[string]bool {
	mapped := map[string]bool{}
	lists, _ := filepath.Glob(memoryMaps) // the pattern is valid
	for _, list := range lists {
		text, _ := os.ReadFile(list) // the process may have ended
		for line := range strings.Lines(string(text)) {
			_, rights, _ := strings.Cut(line, " ")
			if len(rights) < 4 || rights[1] != 'w' || rights[3] != 's' {
				continue
			}
			line = strings.ReplaceAll(strings.TrimSuffix(line, "\n"), `\012`, "\n")
			for i := range len(line) {
				if line[i] == '/' {
					mapped[line[i:]] = true
				}
			}
		}
	}
	return mapped
}
