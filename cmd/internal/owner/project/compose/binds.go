package compose

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/store/run"
)

var (
	// ownPaths exist in every VM too. hostPaths only make sense on a host, and hostFolders as a whole.
	ownPaths = []string{
		"/lib/modules", "/usr/src", "/dev/shm", "/dev/random", "/dev/urandom", "/dev/net/tun", "/sys/fs/cgroup", "/etc/ssl/certs", "/etc/machine-id",
	}
	hostPaths   = []string{"/", "/dev", "/proc", "/sys", "/run", "/var/run", "/var/lib/docker"}
	hostFolders = []string{"/boot", "/etc", "/home", "/root", "/tmp", "/usr", "/var", "/var/lib", "/var/log"}

	fileExtensions = strings.Fields(`.conf .cnf .cfg .ini .json .yml .yaml .toml .xml .sql .sh .env .pem .key .crt .php .py .js .txt
		.properties .template .db .sqlite .sqlite3 .log .html .csv`)
)

// sourceMount is the mount of a local path or of a named volume.
type sourceMount struct {
	at     key
	name   string // of the source, the same in every checkout
	source string // the same for all spellings; see resolveName
	target string
	size   uint64   // 0: the default
	of     *Service // only among the mounts of several services

	readOnly, local bool
	missing, file   bool // of a local path; file is a guess if it is missing
	outside         bool // an absolute path outside the project
	memory          bool // a named volume in a folder that the VM keeps in memory
}

func isLocalName(name string) bool { return strings.HasPrefix(name, "./") || filepath.IsAbs(name) }

// resolveName returns the real path for a local name, and "volume:NAME" for a named volume.
func (t *translator) resolveName(name string) string {
	if !isLocalName(name) {
		return "volume:" + name
	}
	return followLinks(filepath.Clean(resolvePath(t.project.WorkingDir, name)))
}

// followLinks resolves the links in the part of an absolute path that exists.
func followLinks(name string) string {
	if resolved, err := filepath.EvalSymlinks(name); err == nil || name == "/" {
		return resolved
	}
	return filepath.Join(followLinks(filepath.Dir(name)), filepath.Base(name))
}

func (t *translator) translateBind(s *Service, at key, v types.ServiceVolumeConfig) {
	if _, err := os.Lstat(v.Source); err != nil { // the path may have been written on Windows
		v.Source = strings.ReplaceAll(v.Source, `\`, "/")
	}
	written := filepath.Clean(v.Source)
	m := sourceMount{at: at, name: written, target: v.Target, readOnly: v.ReadOnly, local: true}
	m.size = t.readDiskSize(at.with(extension, "size"), t.readExtension(at, v.Extensions, "size")["size"], 0)
	base, named := t.project.WorkingDir, written
	if !isWithin(written, base) && isWithin(followLinks(written), followLinks(base)) {
		base, named = followLinks(base), followLinks(written)
	}
	m.outside = !isWithin(named, base) && !t.sources.anyScalar(at, func(text string) bool { return strings.HasPrefix(t.sources.interpolate(text), ".") })
	if rel, err := filepath.Rel(base, named); err == nil && !m.outside {
		m.name = "./" + rel
	}
	m.source = t.resolveName(m.name)
	info, err := os.Stat(m.source)
	if m.missing = errors.Is(err, fs.ErrNotExist); m.missing {
		m.file = !strings.HasSuffix(v.Source, "/") && (slices.Contains(fileExtensions, filepath.Ext(written)) || strings.HasSuffix(written, "file"))
	} else if err == nil {
		m.file = !info.IsDir()
	}
	home, _ := os.UserHomeDir() // "" matches nothing
	switch shown := showPath(written); {
	case m.outside && (v.Target == "/etc/localtime" || v.Target == "/etc/timezone"):
		t.addFinding(Note, at, "%s is ignored: the VM runs on UTC; set TZ under environment", written)
	case written == v.Target && slices.Contains(ownPaths, written):
		t.addFinding(Note, at, "%s is ignored: the VM has its own", written)
	case written == os.DevNull:
		t.addCopy(s, fileCopy{Target: v.Target, at: at})
	case filepath.Ext(written) == ".sock" || m.outside && (isWithin(written, hostPaths...) || slices.Contains(hostFolders, written) || written == home):
		t.addFinding(Refusal, at, "%s belongs to a host, which a service cannot reach; remove the mount", written)
	case m.missing && v.Bind != nil && !bool(v.Bind.CreateHostPath):
		t.addFinding(Refusal, at, "%s does not exist; create it", shown)
	case err != nil && !m.missing:
		t.addFinding(Refusal, at, "%s: %v", shown, errors.Unwrap(err))
	case m.file && !m.missing && !info.Mode().IsRegular():
		t.addFinding(Refusal, at, "%s is neither a file nor a folder; remove the mount", shown)
	case m.file && isWithin(v.Target, secretsDir):
		m.readOnly = true
		t.copyMount(s, m)
	case s.vm == nil && !m.file && slices.Contains([]string{"/run", "/var/run", "/dev/shm"}, v.Target):
		t.addMemoryFolder(s, at, v.Target)
	default:
		s.sourceMounts = append(s.sourceMounts, m)
	}
}

// copyMount ships a read-only mount whose files are in no volume.
func (t *translator) copyMount(s *Service, m sourceMount) {
	switch {
	case (m.missing || isEmptyFolder(m.source)) && t.keepCopy(s, fileCopy{Target: m.target, at: m.at}, m.source):
	case m.missing && m.file:
		t.addFinding(Warning, m.at, "%s does not exist, so nothing is mounted at %s; create it if the service needs it", showPath(m.source), m.target)
	case m.missing || isEmptyFolder(m.source):
		t.addFinding(Warning, m.at, "%s is missing or empty, so %s is an empty folder", m.name, m.target)
		t.addTmpfs(s, m.at, run.Mount{Path: m.target, Mode: 0o755, ReadOnly: true})
	default:
		t.copyPath(s, m.at, image.File{Source: m.source, Target: m.target}, m.outside)
	}
}
