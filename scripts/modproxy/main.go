// Command modproxy writes this module to a folder that Go accepts as a module proxy, so that `go
// install …/cmd/form@VERSION` can be tried before a release:
//
//	go run ./scripts/modproxy DIR VERSION
//	GOPROXY=file://DIR,… GONOSUMDB=github.com/formthefog go install github.com/formthefog/formation/cmd/form@VERSION
//
// Its test builds the same archive, so `make check` fails on a file that modules may not contain.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/mod/modfile"
	"golang.org/x/mod/module"
	"golang.org/x/mod/zip"
)

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: modproxy DIR VERSION")
		os.Exit(2)
	}
	if err := writeProxy(".", os.Args[1], os.Args[2]); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

// writeProxy writes the module in top to the proxy folder dir.
func writeProxy(top, dir, version string) error {
	mod, err := os.ReadFile(filepath.Join(top, "go.mod"))
	if err != nil {
		return err
	}
	m := module.Version{Path: modfile.ModulePath(mod), Version: version}
	if err := module.Check(m.Path, m.Version); err != nil {
		return err
	}
	at := filepath.Join(dir, filepath.FromSlash(m.Path), "@v")
	if err := os.MkdirAll(at, 0o755); err != nil {
		return err
	}
	info, err := json.Marshal(struct {
		Version string
		Time    time.Time
	}{version, time.Now().UTC()})
	if err != nil {
		return err
	}
	for name, data := range map[string][]byte{"list": []byte(version + "\n"), version + ".info": info, version + ".mod": mod} {
		if err := os.WriteFile(filepath.Join(at, name), data, 0o644); err != nil {
			return err
		}
	}
	f, err := os.Create(filepath.Join(at, version+".zip"))
	if err != nil {
		return err
	}
	return errors.Join(writeArchive(f, top, m), f.Close())
}

// writeArchive zips the module in top. The error lists every file that a module may not contain.
func writeArchive(w io.Writer, top string, m module.Version) error {
	files, err := listSources(top)
	if err != nil {
		return err
	}
	if err := zip.Create(w, m, files); err != nil {
		return fmt.Errorf("the module's archive: %w", err)
	}
	return nil
}

// listSources returns the files that git tracks or would add. zip.CreateFromDir would include the
// checkout's caches, and zip.CreateFromVCS only committed files.
func listSources(top string) ([]zip.File, error) {
	// The checkout may belong to another user.
	cmd := exec.Command("git", "-c", "safe.directory=*", "-C", top, "ls-files", "-z", "--cached", "--others", "--exclude-standard")
	var said bytes.Buffer
	cmd.Stderr = &said
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("git ls-files: %w: %s", err, strings.TrimSpace(said.String()))
	}
	var files []zip.File
	for name := range strings.SplitSeq(strings.TrimSuffix(string(out), "\x00"), "\x00") {
		f := sourceFile{top, name}
		if _, err := f.Lstat(); errors.Is(err, os.ErrNotExist) {
			continue // removed, and not committed yet
		}
		files = append(files, f)
	}
	return files, nil
}

// sourceFile implements zip.File for a file of the checkout.
type sourceFile struct{ top, name string }

func (s sourceFile) Path() string                { return s.name }
func (s sourceFile) Lstat() (os.FileInfo, error) { return os.Lstat(filepath.Join(s.top, s.name)) }
func (s sourceFile) Open() (io.ReadCloser, error) {
	f, err := os.Open(filepath.Join(s.top, s.name))
	if err != nil {
		return nil, err
	}
	return f, nil
}
