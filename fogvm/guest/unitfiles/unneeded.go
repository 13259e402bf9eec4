package unitfiles

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"
)

// This file finds standard Debian units that have nothing to do in this VM. On an emulated
// processor, each of them adds 0.1 s or more to the boot.

// configFolders are where systemd's tools look for their configuration, below the root.
var configFolders = []string{"etc", "run", "usr/local/lib", "usr/lib"}

// FindUnneededUnits returns the units that certainly have nothing to do in this root.
func FindUnneededUnits(root fs.FS) (units []string) {
	if lines, err := readToolConfig(root, "modules-load.d"); err == nil && len(lines) == 0 {
		units = append(units, "systemd-modules-load.service")
	}
	if lines, err := readToolConfig(root, "sysusers.d"); err == nil && haveAccounts(root, lines) {
		units = append(units, "systemd-sysusers.service")
	}
	if _, err := fs.Stat(root, "lib/systemd/systemd-udevd"); errors.Is(err, fs.ErrNotExist) {
		units = append(units, "kmod-static-nodes.service") // the agent creates the nodes
		if lines, err := readToolConfig(root, "tmpfiles.d"); err == nil && !slices.ContainsFunc(lines, mayAffectDevices) {
			units = append(units, "systemd-tmpfiles-setup-dev.service")
		}
	}
	return units
}

// FindUnneededGenerators returns the generators that certainly create no unit in this root.
func FindUnneededGenerators(root fs.FS) (names []string) {
	if text, err := fs.ReadFile(root, "etc/fstab"); errors.Is(err, fs.ErrNotExist) || err == nil && len(significantLines(text)) == 0 {
		names = append(names, "systemd-fstab-generator")
	}
	scripts, err := fs.ReadDir(root, "etc/init.d")
	if errors.Is(err, fs.ErrNotExist) || err == nil && !slices.ContainsFunc(scripts, func(e fs.DirEntry) bool { return !hasUnit(root, e.Name()) }) {
		names = append(names, "systemd-sysv-generator")
	}
	return names
}

// hasUnit reports whether a script in /etc/init.d has a systemd unit of the same name.
func hasUnit(root fs.FS, script string) bool {
	unit := strings.TrimSuffix(script, ".sh") + ".service"
	return script == "README" || slices.ContainsFunc([]string{"etc", "run", "usr/local/lib", "usr/lib", "lib"}, func(folder string) bool {
		_, err := fs.Stat(root, path.Join(folder, "systemd/system", unit))
		return err == nil
	})
}

// UsesDefaultSSHUnit reports whether the root leaves Debian's ssh.service unchanged.
func UsesDefaultSSHUnit(root fs.FS) bool {
	own, err := fs.Glob(root, "etc/systemd/system/ssh.service*")
	return err == nil && len(own) == 0
}

// significantLines returns the lines of text that are neither empty nor comments.
func significantLines(text []byte) (lines []string) {
	for line := range strings.Lines(string(text)) {
		if line = strings.TrimSpace(line); line != "" && line[0] != '#' && line[0] != ';' {
			lines = append(lines, line)
		}
	}
	return lines
}

// readToolConfig returns the significant lines of all configuration files of a systemd tool.
func readToolConfig(root fs.FS, tool string) (lines []string, err error) {
	for _, folder := range configFolders {
		files, err := fs.Glob(root, path.Join(folder, tool, "*.conf"))
		if err != nil {
			return nil, err
		}
		for _, name := range files {
			text, err := fs.ReadFile(root, name)
			if err != nil {
				return nil, err
			}
			lines = append(lines, significantLines(text)...)
		}
	}
	return lines, nil
}

// haveAccounts reports whether the root has all users and groups that lines of sysusers.d request.
func haveAccounts(root fs.FS, lines []string) bool {
	names := map[string]map[string]bool{}
	for _, kind := range []string{"passwd", "group"} {
		text, err := fs.ReadFile(root, path.Join("etc", kind))
		if err != nil {
			return false
		}
		names[kind] = map[string]bool{}
		for line := range strings.Lines(string(text)) {
			name, _, _ := strings.Cut(line, ":")
			names[kind][name] = true
		}
	}
	for _, line := range lines {
		f := strings.Fields(line)
		if len(f) < 2 {
			return false
		}
		switch {
		case f[0] == "r": // an ID range for the other lines
		case f[0] == "g" && names["group"][f[1]]:
		case (f[0] == "u" || f[0] == "u!") && names["passwd"][f[1]]:
		default: // a group member, a quoted name, a specifier, or a missing account
			return false
		}
	}
	return true
}

// mayAffectDevices reports whether a line of tmpfiles.d may refer to a path in /dev.
func mayAffectDevices(line string) bool {
	f := strings.Fields(line)
	if len(f) < 2 {
		return true
	}
	at := strings.Trim(f[1], `"'`)
	return strings.HasPrefix(at, "/dev") || strings.HasPrefix(at, "%")
}

// DeviceNode is a device file that makes the kernel load a module when it is opened.
type DeviceNode struct {
	Name         string // below /dev
	Block        bool
	Major, Minor uint32
}

// ParseDeviceNodes parses the kernel's modules.devname.
func ParseDeviceNodes(list string) (out []DeviceNode, err error) {
	for line := range strings.Lines(list) {
		f := strings.Fields(line)
		if len(f) == 0 || f[0][0] == '#' {
			continue
		}
		if len(f) != 3 || !fs.ValidPath(f[1]) {
			return nil, fmt.Errorf("device node %q", line)
		}
		major, minor, ok := strings.Cut(f[2][1:], ":")
		a, err1 := strconv.ParseUint(major, 10, 32)
		b, err2 := strconv.ParseUint(minor, 10, 32)
		if !ok || err1 != nil || err2 != nil || f[2][0] != 'c' && f[2][0] != 'b' {
			return nil, fmt.Errorf("device node %q", line)
		}
		out = append(out, DeviceNode{f[1], f[2][0] == 'b', uint32(a), uint32(b)})
	}
	return out, nil
}
