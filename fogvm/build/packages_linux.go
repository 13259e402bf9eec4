package build

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
)

const aptFails = 100

// findPackages reports the packages that do not exist. apt-get would treat an unknown name as a
// pattern, or as a request to remove a package.
func findPackages(r *runRequest, rep *reply) (err error) {
	f, err := os.Create(lendDir + "/packages")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	rep.ExitCode, err = runOne([]string{"apt-cache", "pkgnames", "--all-names"}, r.Env, r.Dir, f, nil)
	if rep.ExitCode != 0 || err != nil {
		return err
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return err
	}
	if rep.Missing, err = missingPackages(r.Packages, f); err != nil {
		return fmt.Errorf("read the names of packages: %w", err)
	}
	for _, i := range rep.Missing {
		rep.ExitCode = aptFails
		fmt.Fprintln(os.Stderr, "E: Unable to locate package", r.Packages[i])
	}
	return nil
}

// missingPackages returns the indexes of the packages that are not among the lines of names.
func missingPackages(packages []string, names io.Reader) ([]int, error) {
	known := map[string]bool{}
	for _, p := range packages {
		known[packageName(p)] = false
	}
	sc := bufio.NewScanner(names)
	for sc.Scan() {
		if _, ok := known[sc.Text()]; ok {
			known[sc.Text()] = true
		}
	}
	var out []int
	for i, p := range packages {
		if !known[packageName(p)] {
			out = append(out, i)
		}
	}
	return out, sc.Err()
}

// packageName strips the architecture, version or release from a word of INSTALL.
func packageName(word string) string {
	if i := strings.IndexAny(word, ":=/"); i >= 0 {
		return word[:i]
	}
	return word
}
