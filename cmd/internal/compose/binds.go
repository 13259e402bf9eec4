package compose

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/image"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/run"
)

const (
	// copiesDir contains the copies in a pack; the guest mounts them from there. Stored at its
	// target, a copy would be hidden by a volume above it. It would also hide the initial files of
	// a volume below it (/app/node_modules).
	copiesDir  = "/.compose"
	copiedText = "is copied into the pack, which every member of the swarm can read"

	maxCopyEntries = 200_000
	maxCopyBytes   = image.MaxAddedBytes
)

var (
	// ownPaths exist in every VM too. hostPaths only make sense on a host.
	ownPaths  = []string{"/lib/modules", "/dev/shm", "/dev/random", "/dev/urandom", "/dev/net/tun", "/sys/fs/cgroup", "/etc/ssl/certs", "/etc/machine-id"}
	hostPaths = []string{"/", "/dev", "/proc", "/sys", "/run", "/var/run", "/var/lib/docker"}

	placeholders   = []string{".gitkeep", ".keep", ".gitignore", ".DS_Store"}
	databaseFiles  = []string{"PG_VERSION", "ibdata1", "WiredTiger"}
	fileExtensions = strings.Fields(".conf .cnf .cfg .ini .json .yml .yaml .toml .xml .sql .sh .env .pem .key .crt .php .py .js .txt .properties .template")
)

type fileCopy struct {
	image.File
	at          key
	folder      bool
	credentials []string // left out of a folder, relative to it
}

func (t *translator) markPrivate(name string) {
	if info, err := os.Stat(name); err == nil { // else there is nothing to copy
		t.private = append(t.private, info)
	}
}

func (t *translator) markPrivateFiles() {
	for _, secret := range t.secrets {
		t.markPrivate(secret.File)
	}
	for _, c := range t.all {
		for _, f := range c.EnvFiles {
			t.markPrivate(f.Path)
		}
	}
}

func (t *translator) isPrivate(info fs.FileInfo) bool {
	return slices.ContainsFunc(t.private, func(p fs.FileInfo) bool { return os.SameFile(p, info) })
}

func (t *translator) isCredential(name string, info fs.FileInfo) bool {
	switch ext := filepath.Ext(name); {
	case t.isPrivate(info):
		return true
	case !t.options.IsCredential(info.Name()) || slices.Contains([]string{".example", ".sample", ".dist"}, ext):
		return false
	case ext == ".pem": // most are certificates
		text, err := readFile(name, maxFileBytes)
		return err != nil || bytes.Contains(text, []byte("PRIVATE KEY"))
	}
	return true
}

func isEmptyFolder(name string) bool {
	entries, err := os.ReadDir(name)
	return err == nil && !slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return !slices.Contains(placeholders, e.Name()) })
}

func (t *translator) translateBind(s *Service, at key, v types.ServiceVolumeConfig) {
	if _, err := os.Lstat(v.Source); err != nil { // the path may have been written on Windows
		v.Source = filepath.Clean(strings.ReplaceAll(v.Source, `\`, "/"))
	}
	source := filepath.Clean(v.Source)
	shown := showPath(source)
	inProject := isWithin(source, t.project.WorkingDir) ||
		t.sources.anyScalar(at, func(text string) bool { return strings.HasPrefix(t.sources.interpolate(text), ".") })
	info, err := os.Stat(source)
	missing := errors.Is(err, fs.ErrNotExist)
	switch {
	case !inProject && (v.Target == "/etc/localtime" || v.Target == "/etc/timezone"):
		t.addFinding(Note, at, "%s is ignored: the VM runs on UTC; set TZ under environment", source)
	case source == v.Target && slices.Contains(ownPaths, source):
		t.addFinding(Note, at, "%s is ignored: the VM has its own", source)
	case source == os.DevNull:
		t.addCopy(s, fileCopy{File: image.File{Target: v.Target}, at: at}, true)
	case filepath.Ext(source) == ".sock" || !inProject && isWithin(source, hostPaths...):
		t.addFinding(Refusal, at, "%s belongs to a host, which a service cannot reach; remove the mount", source)
	case missing && (slices.Contains(fileExtensions, filepath.Ext(source)) || strings.HasSuffix(source, "file") || v.Bind != nil && !bool(v.Bind.CreateHostPath)):
		t.addFinding(Refusal, at, "%s does not exist; create it", shown)
	case missing || err == nil && info.IsDir() && isEmptyFolder(source):
		t.bindEmptyFolder(s, at, v, inProject)
	case !inProject:
		t.addFinding(Refusal, at, "%s is outside the project, and is not copied to the swarm; use a named volume, or a relative path to ship a copy", source)
	default:
		t.copyPath(s, at, image.File{Source: source, Target: v.Target}, v.ReadOnly)
	}
}

func (t *translator) bindEmptyFolder(s *Service, at key, v types.ServiceVolumeConfig, inProject bool) {
	written := false
	for _, c := range t.project.Services {
		written = written || slices.ContainsFunc(c.Volumes, func(o types.ServiceVolumeConfig) bool { return o.Source == v.Source && !o.ReadOnly })
	}
	if rel, err := filepath.Rel(t.project.WorkingDir, v.Source); err == nil && inProject {
		v.Source = "./" + rel // the same in every checkout
	}
	if !written {
		t.addFinding(Warning, at, "%s is missing or empty, so %s is an empty folder", v.Source, v.Target)
		t.addTmpfs(s, at, run.Mount{Path: v.Target, Mode: 0o755, ReadOnly: true})
	} else if t.addVolume(s, at, v, formfile.DefaultVolumeBytes) {
		t.addFinding(Note, at, "%s is missing or empty, so %s becomes a volume; its data stays in the swarm", v.Source, v.Target)
	}
}

func (t *translator) addCopy(s *Service, c fileCopy, readOnly bool) {
	m := run.Mount{Kind: run.MountCopy, Path: c.Target, Source: path.Join(copiesDir, hashPath(c.Target)), ReadOnly: readOnly}
	if t.addMount(s, c.at, m) {
		s.copies[m.Path] = c
	}
}

// copyPath ships a local file or folder: credentials as secrets, the rest in the pack.
func (t *translator) copyPath(s *Service, at key, f image.File, readOnly bool) {
	shown := showPath(f.Source)
	info, err := os.Stat(f.Source)
	switch {
	case err != nil:
		t.addFinding(Refusal, at, "%s: %v", shown, errors.Unwrap(err))
		return
	case info.IsDir():
	case !info.Mode().IsRegular():
		t.addFinding(Refusal, at, "%s is neither a file nor a folder; remove the mount", shown)
		return
	case t.isCredential(f.Source, info) || isWithin(f.Target, secretsDir):
		value, err := readFile(f.Source, crdt.MaxSecretValue)
		if err != nil {
			t.addFinding(Refusal, at, "%v, so this credential cannot be sent as a secret; pass its content by environment or env_file", err)
			return
		}
		t.addSecret(s, at, run.Mount{Path: f.Target, UID: f.UID, GID: f.GID, Mode: f.Mode}, value)
		t.addFinding(Note, at, "%s looks like a credential and is sent as a secret", shown)
		return
	}
	c := fileCopy{File: f, at: at, folder: info.IsDir()}
	if c.folder {
		if err := t.scanFolder(s, &c); err != nil {
			t.addFinding(Refusal, at, "cannot copy %s: %v; use a named volume for data, or exclude files with a .formignore in the folder", shown, err)
			return
		}
	}
	t.addCopy(s, c, readOnly)
	writes := ""
	if !readOnly {
		writes = "; writes stay in this service's copy until its image or files change, so keep data in a named volume"
	}
	t.addFinding(Warning, at, "%s %s%s", shown, copiedText, writes)
}

// scanFolder decides which files of a folder stay out of the pack.
func (t *translator) scanFolder(s *Service, c *fileCopy) error {
	ignored, err := t.options.Excluder(c.Source)
	if err != nil {
		return err
	}
	included, size := map[string]bool{".": true}, int64(0)
	// Only files that were checked are copied, whatever appears in the folder during a build.
	c.Exclude = func(rel string) bool { return !included[rel] }
	return fs.WalkDir(os.DirFS(c.Source), ".", func(rel string, d fs.DirEntry, err error) error {
		if err != nil || rel == "." {
			return err
		}
		name := filepath.Join(c.Source, rel)
		_, isCompose := t.sources.parsed[name] // it has passwords, and changes with every service
		hidden := slices.ContainsFunc(s.config.Volumes, func(v types.ServiceVolumeConfig) bool { return path.Clean(v.Target) == path.Join(c.Target, rel) })
		if isCompose || hidden || d.Name() == ".git" || ignored(rel, d.IsDir()) {
			if d.IsDir() {
				return fs.SkipDir
			}
			return nil
		}
		info, err := d.Info()
		switch {
		case err != nil:
			return err
		case slices.Contains(databaseFiles, d.Name()):
			return fmt.Errorf("%s is part of a database, which every member of the swarm could read", rel)
		case info.Mode().IsRegular() && t.isCredential(name, info):
			c.credentials = append(c.credentials, rel)
		case info.Mode().Type()&^(fs.ModeDir|fs.ModeSymlink) == 0:
			included[rel] = true
			size += info.Size()
		}
		if len(included) > maxCopyEntries || size > maxCopyBytes {
			return fmt.Errorf("it has more than %d files or %d GiB", maxCopyEntries, maxCopyBytes>>30)
		}
		return nil
	})
}

// addCredentials mounts the credentials that were left out of copied folders as secrets.
func (t *translator) addCredentials(s *Service) {
	for _, target := range sortedKeys(s.copies) {
		c := s.copies[target]
		for _, rel := range c.credentials {
			name, m := filepath.Join(c.Source, rel), run.Mount{Path: path.Join(target, rel)}
			if s.hasMount(m.Path) {
				continue
			}
			value, err := readFile(name, crdt.MaxSecretValue)
			if err != nil {
				t.addFinding(Warning, c.at, "a credential is left out, because it cannot be sent as a secret: %v", err)
				continue
			}
			t.addSecret(s, c.at, m, value)
			t.addFinding(Note, c.at, "%s looks like a credential and is sent as a secret", showPath(name))
		}
	}
}
