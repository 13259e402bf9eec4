package meshservice

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// OwnProgram is the file of the running program, even if its path leads to another file by now.
const OwnProgram = "/proc/self/exe"

const maxLinks = 40

// checkRootOnly returns an error if an ordinary user could change what an absolute path leads to.
func (m Machine) checkRootOnly(path string) error {
	at, rest := "/", strings.Split(path, "/")
	for links := 0; len(rest) > 0; {
		next := filepath.Join(at, rest[0])
		rest = rest[1:]
		info, err := os.Lstat(next)
		if err != nil {
			return err
		}
		if info.Mode()&fs.ModeSymlink != 0 {
			target, err := os.Readlink(next)
			if links++; err != nil || links > maxLinks {
				return errors.Join(fmt.Errorf("cannot follow the link %s", next), err)
			}
			rest = append(strings.Split(target, "/"), rest...)
			if filepath.IsAbs(target) {
				at = "/"
			}
			continue
		}
		aboveRoot := m.Root != "" && !strings.HasPrefix(next, m.Root+"/")
		owner, ok := info.Sys().(*syscall.Stat_t)
		if !aboveRoot && (!ok || owner.Uid != 0 && int(owner.Uid) != os.Geteuid() || info.Mode().Perm()&0o022 != 0) {
			return fmt.Errorf("other users than root can change %s, so a service must not rely on it; to correct that: chown root %[1]s && chmod go-w %[1]s", next)
		}
		at = next
	}
	return nil
}

// makeDir creates a folder that everybody can read, but only below folders that root alone can change.
func (m Machine) makeDir(dir string) error {
	err := m.checkRootOnly(dir)
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := m.makeDir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	return os.Chmod(dir, 0o755) // whatever the umask is
}

// FollowsSource reports whether the service should run its Source instead of its copy, and so get
// upgrades. The Source must belong to root, and must understand the service's files.
func (m Machine) FollowsSource(ctx context.Context, s Service) bool {
	installed := strings.HasPrefix(s.Source, m.Root+"/usr/") || strings.HasPrefix(s.Source, m.Root+"/opt/")
	if !installed || m.checkRootOnly(s.Source) != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	return exec.CommandContext(ctx, s.Source, "net", "service", s.Interface, "--check").Run() == nil
}

// HashProgram identifies the build of the running program.
func HashProgram() (string, error) {
	f, err := os.Open(OwnProgram)
	if err != nil {
		return "", err
	}
	defer f.Close()
	h := sha256.New()
	_, err = io.Copy(h, f)
	return fmt.Sprintf("%x", h.Sum(nil)), err
}
