package build

import (
	"cmp"
	"context"
	_ "crypto/sha512" // for ADD --checksum
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	contfs "github.com/containerd/continuity/fs"
	"github.com/opencontainers/go-digest"

	"github.com/docker/go-units"
	"github.com/formthefog/formation/fogvm/build/buildplan"
)

// Bounds of ADD from a web server.
const (
	maxDownload     = 16 << 30
	downloadTimeout = time.Minute // without receiving a byte
)

// downloadTree downloads the file of an ADD to hash it. With a checksum the download is deferred,
// so a cached step needs no network.
func (s *sources) downloadTree(ctx context.Context, d *buildplan.Download) (*tree, error) {
	sum := digest.Digest(d.Checksum)
	fill := func(ctx context.Context, dir string) (err error) {
		if sum, err = downloadFile(ctx, d, filepath.Join(dir, relativeSource(d.Name))); err != nil {
			return fmt.Errorf("%w %s: %w", ErrDownload, hidePassword(d.URL), err)
		}
		return nil
	}
	if sum != "" {
		return &tree{id: sum.String(), fill: fill}, nil
	}
	dir, err := s.newFolder()
	if err == nil {
		err = fill(ctx, dir)
	}
	return &tree{id: sum.String(), dir: dir}, err
}

func hidePassword(address string) string {
	if u, err := url.Parse(address); err == nil {
		return u.Redacted()
	}
	return address
}

func downloadFile(ctx context.Context, d *buildplan.Download, to string) (_ digest.Digest, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idle := time.AfterFunc(downloadTimeout, func() { cancel(errors.New("the server sent nothing for a minute")) })
	defer idle.Stop()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, d.URL, nil)
	if err != nil {
		return "", err
	}
	req.Header.Set("Accept-Encoding", "identity") // a .tar.gz must stay compressed
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", errors.Unwrap(err) // a *url.Error, which repeats the address
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("the server answered %d %s", resp.StatusCode, http.StatusText(resp.StatusCode))
	}
	f, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return "", err
	}
	defer closeWith(f.Close, &err)
	sum := digest.SHA256.Digester()
	if d.Checksum != "" {
		sum = digest.Digest(d.Checksum).Algorithm().Digester()
	}
	size := resp.ContentLength
	if size <= maxDownload {
		size, err = io.Copy(io.MultiWriter(f, sum.Hash(), timerResetter{idle}), io.LimitReader(resp.Body, maxDownload+1))
	}
	switch {
	case err != nil:
		return "", err
	case size > maxDownload:
		return "", fmt.Errorf("it is larger than %s", units.BytesSize(float64(maxDownload)))
	case d.Checksum != "" && sum.Digest().String() != d.Checksum:
		return "", fmt.Errorf("its checksum is %s, and --checksum expects %s", sum.Digest(), d.Checksum)
	}
	return sum.Digest(), nil
}

// A timerResetter restarts the timeout of a download with each write.
type timerResetter struct{ timer *time.Timer }

func (r timerResetter) Write(p []byte) (int, error) {
	r.timer.Reset(downloadTimeout)
	return len(p), nil
}

// checkoutTree fetches one commit with the host's git, and so with the user's credentials.
func (s *sources) checkoutTree(ctx context.Context, g *buildplan.Git) (*tree, error) {
	dir, err := s.newFolder()
	if err != nil {
		return nil, err
	}
	commands := [][]string{
		{"init", "--quiet", "--template="},
		{"remote", "add", "--", "origin", g.URL},
		{"fetch", "--quiet", "--depth=1", "--", "origin", cmp.Or(g.Ref, "HEAD")},
		{"checkout", "--quiet", "FETCH_HEAD"},
	}
	if g.Submodules {
		commands = append(commands, []string{"submodule", "--quiet", "update", "--init", "--recursive", "--depth=1"})
	}
	var commit string
	for _, args := range append(commands, []string{"rev-parse", "HEAD"}) {
		if commit, err = runGit(ctx, dir, args); err != nil {
			return nil, fmt.Errorf("%w %s: %w", ErrDownload, hidePassword(g.URL), err)
		}
	}
	if !strings.HasPrefix(commit, g.Commit) {
		return nil, inputErrorf("ADD %s: the commit is %s, and --checksum expects %s", hidePassword(g.URL), commit, g.Commit)
	}
	if !g.KeepGitDir {
		if err := os.RemoveAll(filepath.Join(dir, gitDir)); err != nil {
			return nil, err
		}
	}
	if dir, err = contfs.RootPath(dir, "/"+g.Folder); err != nil {
		return nil, err
	}
	if st, err := os.Lstat(dir); err != nil || !st.IsDir() {
		return nil, inputErrorf("ADD %s: the repository has no folder %s", hidePassword(g.URL), g.Folder)
	}
	return &tree{id: newKey("git", commit, fmt.Sprint(*g)).hexSum(), dir: dir}, nil
}

// runGit returns the last line that git prints.
func runGit(ctx context.Context, dir string, args []string) (string, error) {
	// If form runs in a git hook, the environment points at the user's own repository.
	const script = `unset $(git rev-parse --local-env-vars); umask 022; exec git -c core.autocrlf=false -c core.hooksPath=/dev/null "$@"`
	cmd := exec.CommandContext(ctx, "sh", append([]string{"-c", script, "git"}, args...)...)
	cmd.Dir, cmd.WaitDelay = dir, killDelay
	cmd.Env = append(os.Environ(), "GIT_TERMINAL_PROMPT=0", "GIT_ALLOW_PROTOCOL=http:https:ssh:git")
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("git %s: %s", args[0], cmp.Or(lastLine(out), err.Error()))
	}
	return lastLine(out), nil
}
