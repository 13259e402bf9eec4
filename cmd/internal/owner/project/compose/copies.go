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

	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/backupfile"
	"github.com/formthefog/formation/store/run"
)

const (
	// copiesDir contains the copies in a pack; the guest mounts them from there. Stored at its
	// target, a copy would be hidden by a volume above it. It would also hide the initial files of
	// a volume below it (/app/node_modules).
	copiesDir  = "/.compose"
	copiedText = "is copied into the pack"

	maxCopyEntries = 200_000
	maxCopyBytes   = image.MaxAddedBytes
)

var (
	placeholders  = []string{".gitkeep", ".keep", ".gitignore", ".DS_Store"}
	databaseFiles = []string{"PG_VERSION", "ibdata1", "WiredTiger"}
)

type fileCopy struct {
	image.File
	at          key
	credentials []string // left out of a folder, relative to it
}

func (t *translator) markPrivate(name string) {
	if info, err := os.Stat(name); err == nil { // else there is nothing to copy
		t.private = append(t.private, info)
	}
}

func (t *translator) markPrivateFiles() {
	for _, secret := range t.secrets {
		t.out.SecretFiles = append(t.out.SecretFiles, secret.File)
	}
	for _, c := range t.all {
		for _, f := range c.EnvFiles {
			t.out.SecretFiles = append(t.out.SecretFiles, f.Path)
		}
	}
	for _, name := range t.out.SecretFiles {
		t.markPrivate(name)
	}
	t.out.SecretFiles = append(t.out.SecretFiles, t.options.EnvFiles...)
}

// isCredential reports whether a file must stay out of packs. Outside the project, that includes
// every file that other users may not read.
func (t *translator) isCredential(name string, info fs.FileInfo, outside bool) bool {
	switch ext := filepath.Ext(name); {
	case info.Size() == 0:
		return false
	case outside && info.Mode()&0o004 == 0, slices.ContainsFunc(t.private, func(p fs.FileInfo) bool { return os.SameFile(p, info) }):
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

func (t *translator) addCopy(s *Service, c fileCopy) {
	m := run.Mount{Kind: run.MountCopy, Path: c.Target, Source: path.Join(copiesDir, hashPath(c.Target)), ReadOnly: true}
	if t.addMount(s, c.at, m) {
		s.copies[m.Path] = c
	}
}

// copyPath ships a local file or folder read-only: credentials as secrets, the rest in the pack.
func (t *translator) copyPath(s *Service, at key, f image.File, outside bool) {
	shown, c := showPath(f.Source), fileCopy{File: f, at: at}
	info, err := os.Stat(f.Source)
	found := newListing()
	switch {
	case errors.Is(err, fs.ErrNotExist) && t.keepCopy(s, c, f.Source):
		return
	case err != nil:
		t.addFinding(Refusal, at, "%s: %v", shown, errors.Unwrap(err))
		return
	case info.IsDir():
		err = t.scanFolder(s, found, sourceMount{source: f.Source, target: f.Target, outside: outside}, ".")
		c.Exclude, c.credentials = found.excludes, sortedKeys(found.credentials)
	case !info.Mode().IsRegular():
		t.addFinding(Refusal, at, "%s is neither a file nor a folder; remove the mount", shown)
		return
	case t.isCredential(f.Source, info, outside) || isWithin(f.Target, secretsDir):
		if value, ok := t.readCredential(at, f.Source, f.Target, Refusal); ok {
			t.addSecret(s, at, run.Mount{Path: f.Target, UID: f.UID, GID: f.GID, Mode: f.Mode}, value)
			found.credentials["."] = true
			t.completeCopy(s, c, f.Source, found)
		}
		return
	default:
		found.included["."], err = true, s.countCopied(f.Source, info)
	}
	if err != nil {
		t.refuseCopy(at, f.Source, err)
		return
	}
	t.completeCopy(s, c, f.Source, found)
	t.addCopy(s, c)
	t.addFinding(Warning, at, "%s %s", shown, copiedText)
}

func (t *translator) refuseCopy(at key, source string, err error) {
	t.addFinding(Refusal, at, "cannot copy %s: %v; use a named volume for data, or exclude files with a .formignore in the folder", showPath(source), err)
}

// readCredential reads a file that is sent as a secret. level is for a file that is too large.
func (t *translator) readCredential(at key, name, target string, level Level) ([]byte, bool) {
	value, err := readFile(name, secretLimit(target))
	switch {
	case err == nil:
		t.addFinding(Note, at, "%s looks like a credential and is sent as a secret", showPath(name))
	case level == Refusal:
		t.addFinding(level, at, "%v, so this credential cannot be sent as a secret; pass its content by environment or env_file", err)
	default:
		t.addFinding(level, at, "a credential is left out, because it cannot be sent as a secret: %v", err)
	}
	return value, err == nil
}

// countCopied fails if the pack cannot take a file.
func (s *Service) countCopied(name string, info fs.FileInfo) error {
	if s.copiedBytes += info.Size(); s.copiedBytes > maxCopyBytes {
		return fmt.Errorf("the service's mounts have more than %d GiB", maxCopyBytes>>30)
	}
	if !info.Mode().IsRegular() {
		return nil
	}
	f, err := os.Open(showPath(name))
	if err != nil {
		return err
	}
	return f.Close()
}

// listing has the paths of a folder that are shipped.
type listing struct{ included, credentials map[string]bool }

func newListing() listing { return listing{map[string]bool{}, map[string]bool{}} }

// excludes lets only the files that were checked into a pack, whatever appears during a build.
func (l listing) excludes(rel string) bool { return rel != "." && !l.included[rel] }

func (l listing) includeWithParents(rel string) {
	for ; rel != "."; rel = path.Dir(rel) {
		l.included[rel] = true
	}
}

// scanFolder lists the files that a mount shows, below the path prefix.
func (t *translator) scanFolder(s *Service, l listing, m sourceMount, prefix string) error {
	ignored, err := t.options.Excluder(m.source)
	if err != nil {
		return err
	}
	skipped := map[string]bool{}
	for name := range t.sources.parsed { // a compose file has passwords, and changes with every service
		skipped[followLinks(resolvePath(t.project.WorkingDir, name))] = true
	}
	for _, h := range s.homes {
		skipped[h.source] = true
	}
	covered := s.listTargets()
	folder := os.DirFS(m.source)
	return fs.WalkDir(folder, ".", func(rel string, d fs.DirEntry, err error) error {
		if err != nil || rel == "." {
			return err
		}
		name := filepath.Join(m.source, rel)
		if skipped[name] || slices.Contains(covered, path.Join(m.target, rel)) || d.Name() == ".git" || backupfile.Is(folder, rel) || ignored(rel, d.IsDir()) {
			if d.IsDir() {
				return fs.SkipDir
			}
			return nil
		}
		info, err := d.Info()
		switch listed := path.Join(prefix, rel); {
		case err != nil || l.included[listed]:
			return err
		case slices.Contains(databaseFiles, d.Name()):
			return fmt.Errorf("%s is part of a database, which does not belong into a pack", rel)
		case len(l.included) == maxCopyEntries:
			return fmt.Errorf("it has more than %d files", maxCopyEntries)
		case info.Mode().IsRegular() && t.isCredential(name, info, m.outside):
			l.credentials[listed] = true
		case info.Mode().Type()&^(fs.ModeDir|fs.ModeSymlink) == 0:
			l.included[listed] = true
			return s.countCopied(name, info)
		}
		return nil
	})
}

// addCredentials mounts the credentials that were left out of copied folders as secrets.
func (t *translator) addCredentials(s *Service) {
	for _, target := range sortedKeys(s.copies) {
		c := s.copies[target]
		for _, rel := range c.credentials {
			m := run.Mount{Path: path.Join(target, rel)}
			if s.hasMount(m.Path) {
				continue
			}
			if value, ok := t.readCredential(c.at, filepath.Join(c.Source, rel), m.Path, Warning); ok {
				t.addSecret(s, c.at, m, value)
			}
		}
	}
}
