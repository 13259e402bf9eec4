package guestwire

import (
	"path"
	"slices"
	"strings"
)

// Preload is the work of a pack's template before it is saved. The agent mounts the layers, and
// reads the files that a start is likely to need. It runs none of the pack's programs.
type Preload struct {
	// Programs are read first, with their libraries: absolute paths, or names on the usual PATH.
	Programs []string `json:"programs"`
	// Path replaces the usual PATH.
	Path string `json:"path,omitempty"`
	// Folders are read next, and then the layers above the base, the topmost first.
	Folders []string `json:"folders"`
	Modules []string `json:"modules,omitempty"` // are loaded into the kernel
	Bytes   int64    `json:"bytes"`             // limit for the bytes read
}

// maxPreload, in bytes, limits the time that it takes to create the template of a large pack.
const maxPreload = 256 << 20

// PreloadFor returns the Preload for a guest with this configuration and memory size in bytes.
func PreloadFor(cfg Config, memory uint64) Preload {
	p := Preload{Bytes: int64(min(memory/4, maxPreload)), Programs: []string{"sh", "sshd"},
		Folders: []string{"/etc", "/usr/lib/tmpfiles.d", "/lib/systemd/system"}}
	const enough, longest = 8, 255
	if cfg.Image != "" {
		p.Programs = []string{"sh", "bash", "env"} // most entrypoints are scripts
		for _, v := range cfg.Env {
			if v.Key == "PATH" && len(v.Value) <= enough*longest {
				p.Path = v.Value
			}
		}
	}
	// In a shell's command line the program is one of the first words.
	words := strings.Fields(strings.Join(cfg.Entrypoint, " "))
	for _, word := range words[:min(len(words), enough)] {
		if strings.Contains(word, "/") && !path.IsAbs(word) {
			word = path.Join("/", cfg.Workdir, word)
		}
		if len(word) <= longest && !strings.HasPrefix(word, "-") && !slices.Contains(p.Programs, word) {
			p.Programs = append(p.Programs, word)
		}
	}
	if cfg.Init == InitSystemd {
		p.Programs = append(p.Programs, "/lib/systemd/systemd", "/lib/systemd/systemd-journald", "systemctl", "systemd-tmpfiles")
	}
	if cfg.Mesh != nil {
		p.Modules = []string{"wireguard"}
	}
	return p
}
