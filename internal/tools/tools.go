// Package tools finds the external programs that form and formd run, and names the packages that
// provide missing ones.
package tools

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// adminDirs contain mkfs.ext4, losetup, nft and others. Debian puts these folders only in root's
// PATH, although every user may run the programs.
var adminDirs = []string{"/usr/local/sbin", "/usr/sbin", "/sbin"}

// AddSbinToPath appends the sbin folders to the PATH of this process and its children.
func AddSbinToPath() error { return os.Setenv("PATH", withAdmin(os.Getenv("PATH"))) }

func withAdmin(path string) string {
	dirs := filepath.SplitList(path)
	for _, d := range adminDirs {
		if !slices.Contains(dirs, d) {
			dirs = append(dirs, d)
		}
	}
	return strings.Join(dirs, string(filepath.ListSeparator))
}

// FindBesideSelf returns the path of a program in the folder of the running one, or else in the PATH.
func FindBesideSelf(name string) (string, error) {
	if self, err := os.Executable(); err == nil {
		beside := filepath.Join(filepath.Dir(self), name)
		if _, err := os.Stat(beside); err == nil {
			return beside, nil
		}
	}
	return exec.LookPath(name)
}

// A Tool is a program, the Debian and Ubuntu package that provides it, and its purpose.
type Tool struct{ Name, Package, Use string }

// Missing returns the tools that are not in the PATH.
func Missing(list []Tool) (out []Tool) {
	for _, t := range list {
		if _, err := exec.LookPath(t.Name); err != nil {
			out = append(out, t)
		}
	}
	return out
}

// DescribeMissing returns a sentence about the missing tools, and the command that installs them.
func DescribeMissing(missing []Tool) (detail, fix string) {
	var names, packages []string
	for _, t := range missing {
		names = append(names, t.Name+" ("+t.Use+")")
		if !slices.Contains(packages, t.Package) {
			packages = append(packages, t.Package)
		}
	}
	verb := " is missing"
	if len(missing) > 1 {
		verb = " are missing"
	}
	return strings.Join(names, ", ") + verb, "sudo apt-get install " + strings.Join(packages, " ")
}
