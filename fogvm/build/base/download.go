package base

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// A downloader runs apt with its own sources and state, and so needs no root. apt verifies each package
// against the signed index.
type downloader struct{ dir string }

// newDownloader fetches the indexes of sources into the new folder dir.
func newDownloader(ctx context.Context, dir string, sources []string) (downloader, error) {
	d := downloader{dir}
	for _, sub := range []string{"lists/partial", "archives/partial", "apt.conf.d", "preferences.d", "sources.list.d"} {
		if err := os.MkdirAll(filepath.Join(dir, sub), 0o700); err != nil {
			return d, err
		}
	}
	if strings.ContainsAny(dir, "\"\n") {
		return d, fmt.Errorf("apt cannot work in %q: choose a cache folder without quotes", dir)
	}
	// The host's own choices of a proxy and of checking dates apply. Its sources and keys do not.
	host, err := runIn(ctx, dir, nil, "apt-config", "dump", "Acquire::http::Proxy", "Acquire::https::Proxy", "Acquire::Check-Valid-Until", "Acquire::Check-Date")
	if err != nil {
		return d, err
	}
	// The sandbox's user could not enter our folders.
	conf := fmt.Sprintf(`Dir::Etc "%[1]s"; Dir::State "%[1]s"; Dir::State::status "%[1]s/status"; Dir::Cache "%[1]s";
APT::Architecture "amd64"; APT::Architectures "amd64"; APT::Sandbox::User "root";
Acquire::Languages "none"; Acquire::Retries "3";
`, dir)
	for name, text := range map[string]string{"apt.conf": conf + host, "status": "", "sources.list": strings.Join(sources, "\n") + "\n"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			return d, err
		}
	}
	_, err = d.run(ctx, "apt-get", "-qq", "--error-on=any", "update")
	return d, err
}

func (d downloader) run(ctx context.Context, argv ...string) (string, error) {
	return runIn(ctx, d.dir, append(os.Environ(), "LC_ALL=C", "APT_CONFIG="+filepath.Join(d.dir, "apt.conf")), argv...)
}

// runIn returns the standard output of a command.
func runIn(ctx context.Context, dir string, env []string, argv ...string) (string, error) {
	var out bytes.Buffer
	log := &tail{}
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = dir, env, &out, log
	cancelWithSIGTERM(cmd)
	if err := cmd.Run(); errors.Is(err, exec.ErrNotFound) {
		return "", fmt.Errorf("%s is missing: build the base on Debian or Ubuntu", argv[0])
	} else if err != nil {
		return "", fmt.Errorf("%s: %w; its output:\n%s", filepath.Base(argv[0]), err, log)
	}
	return out.String(), nil
}

// findImage returns the package that a kernel's metapackage depends on.
func (d downloader) findImage(ctx context.Context, metapackage string) (string, error) {
	out, err := d.run(ctx, "apt-cache", "depends", metapackage)
	for _, word := range strings.Fields(out) {
		if word != metapackage && strings.HasPrefix(word, "linux-image-") {
			return word, nil
		}
	}
	return "", errors.Join(fmt.Errorf("the archive has no kernel %s", metapackage), err)
}

// A debPackage identifies a package that was unpacked.
type debPackage struct {
	Title  string // "name version architecture"
	SHA256 string
}

// unpack downloads the newest version of packages, and extracts them into tree.
func (d downloader) unpack(ctx context.Context, tree string, names ...string) (out []debPackage, err error) {
	if _, err := d.run(ctx, append([]string{"apt-get", "-qq", "download"}, names...)...); err != nil {
		return nil, err
	}
	files, err := os.ReadDir(d.dir)
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		if !strings.HasSuffix(file.Name(), ".deb") {
			continue
		}
		deb := filepath.Join(d.dir, file.Name())
		title, err := d.run(ctx, "dpkg-deb", "--show", "--showformat=${Package} ${Version} ${Architecture}", deb)
		if err != nil {
			return nil, err
		}
		if _, err := d.run(ctx, "dpkg-deb", "--extract", deb, tree); err != nil {
			return nil, err
		}
		data, err := os.ReadFile(deb)
		if err := errors.Join(err, os.Remove(deb)); err != nil {
			return nil, err
		}
		out = append(out, debPackage{title, fmt.Sprintf("%x", sha256.Sum256(data))})
	}
	return out, nil
}
