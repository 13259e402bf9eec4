package compose

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/run"
)

const (
	secretsDir = "/run/secrets"
	// maxSecretFiles leaves room among an instance's secrets for its variables.
	maxSecretFiles = appspec.MaxSecrets / 2
)

func isWithin(name string, dirs ...string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return name == dir || strings.HasPrefix(name, dir+"/") })
}

func hashPath(target string) string {
	sum := sha256.Sum256([]byte(target))
	return hex.EncodeToString(sum[:6])
}

func (t *translator) translateMounts(s *Service) {
	for _, v := range s.config.Volumes {
		t.translateVolume(s, v)
	}
	t.translateData(s)
	for _, entry := range s.config.Tmpfs {
		t.translateTmpfs(s, entry)
	}
	if size := s.config.ShmSize; size > 0 && !s.hasMount("/dev/shm") {
		t.addTmpfs(s, s.key("shm_size"), run.Mount{Path: "/dev/shm", Bytes: uint64(size)})
	}
	for _, ref := range s.config.Secrets {
		at := s.key("secrets").item(ref.Source)
		m := t.readReference(at, secretsDir, types.FileReferenceConfig(ref))
		if value, ok := t.keepSecretFile(s, at, t.secrets[ref.Source].File, m.Path); ok {
			t.addSecret(s, at, m, value)
		} else if value, ok := t.readObject(key{"secrets", ref.Source}, types.FileObjectConfig(t.secrets[ref.Source]), secretLimit(m.Path)); ok {
			t.addSecret(s, at, m, value)
		}
	}
	for _, ref := range s.config.Configs {
		t.translateConfig(s, types.FileReferenceConfig(ref))
	}
	t.addCredentials(s)
	slices.SortFunc(s.Mounts, func(a, b run.Mount) int { return cmp.Compare(a.Path, b.Path) })
	volumes := lists.Map(s.Volumes, func(v Volume) run.Volume { return v.Volume })
	t.checkSettings(s.key("volumes"), run.Settings{Mounts: s.Mounts, Data: s.collectData(), Volumes: volumes})
	if s.vm == nil && s.Replicas > 1 && len(s.Volumes) > 0 {
		t.addFinding(Warning, s.key("volumes"), "each of the %d replicas has volumes of its own", s.Replicas)
	}
}

func (t *translator) translateVolume(s *Service, v types.ServiceVolumeConfig) {
	at := s.key("volumes").item(path.Clean(v.Target))
	if strings.Index(v.Target, ":") == 1 || strings.Index(v.Source, ":") == 1 {
		t.addFinding(Refusal, at, "one letter and a colon mean a Windows drive; use a relative path, or a volume with a longer name")
		return
	}
	v.Target = path.Join("/", v.Target)
	switch v.Type {
	case types.VolumeTypeVolume:
		declared := key{"volumes", v.Source}
		size := t.readExtension(declared, t.project.Volumes[v.Source].Extensions, "size")["size"]
		if v.Volume != nil {
			v.Source = path.Join(v.Source, v.Volume.Subpath)
			if v.Volume.NoCopy {
				s.settings.Data.NoCopy = append(s.settings.Data.NoCopy, v.Target)
			}
		}
		t.addVolume(s, at, v, t.readDiskSize(declared.with(extension, "size"), size, formfile.DefaultVolumeBytes))
	case types.VolumeTypeBind:
		t.translateBind(s, at, v)
	case types.VolumeTypeTmpfs:
		o := cmp.Or(v.Tmpfs, &types.ServiceVolumeTmpfs{})
		t.addTmpfs(s, at, run.Mount{Path: v.Target, ReadOnly: v.ReadOnly, Mode: o.Mode, Bytes: uint64(max(o.Size, 0))})
	default:
		t.addFinding(Refusal, at, "the type %s is not supported; use volume, bind or tmpfs", v.Type)
	}
}

func (t *translator) addVolume(s *Service, at key, v types.ServiceVolumeConfig, size uint64) {
	memory := s.vm == nil && isWithin(v.Target, "/run", "/var/run", "/dev/shm")
	if v.Source != "" {
		s.sourceMounts = append(s.sourceMounts, sourceMount{
			at: at, name: v.Source, source: t.resolveName(v.Source), target: v.Target, size: size, readOnly: v.ReadOnly, memory: memory,
		})
	}
	switch volume := (run.Volume{Path: v.Target, Bytes: size}); {
	case memory:
		t.addMemoryFolder(s, at, v.Target)
	case v.Source == "" && t.checkSettings(at, run.Settings{Volumes: []run.Volume{volume}}):
		s.Volumes = append(s.Volumes, Volume{Volume: volume})
	}
}

func (t *translator) addMemoryFolder(s *Service, at key, target string) {
	t.addFinding(Warning, at, "%s is in memory, and empty after each start", target)
	if target != "/var/run" {
		t.addTmpfs(s, at, run.Mount{Path: target})
	}
}

func (s *Service) hasMount(target string) bool {
	return slices.ContainsFunc(s.Mounts, func(m run.Mount) bool { return m.Path == target }) ||
		slices.ContainsFunc(s.Views, func(v run.View) bool { return v.Path == target }) ||
		slices.ContainsFunc(s.Volumes, func(v Volume) bool { return v.Path == target }) && !slices.Contains(s.hidden, target)
}

// checkTarget reports whether the path of a mount is free.
func (t *translator) checkTarget(s *Service, at key, m run.Mount) bool {
	switch target := strings.TrimPrefix(m.Path, "/var"); {
	case s.hasMount(m.Path):
		t.addFinding(Refusal, at, "%s is mounted twice; remove one mount", m.Path)
	case target == "/run" || m.Path == "/dev" || m.Path == "/" || isWithin(m.Path, "/proc", "/sys", copiesDir) || isWithin(target, "/run/formation"):
		t.addFinding(Refusal, at, "the VM needs %s itself; choose another path", m.Path)
	case isWithin(target, secretsDir) && (m.Kind != run.MountSecret || m.Path != path.Join(secretsDir, m.Source)):
		t.addFinding(Refusal, at, "%s can contain only secrets, and no folders; list each file under secrets, with a plain name", secretsDir)
	default:
		return true
	}
	return false
}

func (t *translator) addMount(s *Service, at key, m run.Mount) bool {
	ok := t.checkTarget(s, at, m) && t.checkSettings(at, run.Settings{Mounts: []run.Mount{m}})
	if ok {
		s.Mounts = append(s.Mounts, m)
	}
	return ok
}

// addTmpfs leaves a Mode of 0 for /run and /var/run, because the guest has usually made that folder already.
func (t *translator) addTmpfs(s *Service, at key, m run.Mount) {
	isPlain := m == run.Mount{Path: m.Path}
	switch m.Kind = run.MountTmpfs; {
	case m.Path != "/run" && m.Path != "/var/run":
		m.Mode = cmp.Or(m.Mode, 0o1777)
		t.addMount(s, at, m)
	case isPlain && (m.Path == "/run" || s.hasMount("/run")):
	case m.ReadOnly:
		t.addFinding(Refusal, at, "the VM writes to %s itself; remove the option that makes it read-only", m.Path)
	case s.hasMount(m.Path) || slices.ContainsFunc(s.Views, func(v run.View) bool { return v.Path == "/run" }):
		t.addFinding(Refusal, at, "%s is mounted twice; remove one mount", m.Path)
	case t.checkSettings(at, run.Settings{Mounts: []run.Mount{m}}):
		s.Mounts = append(s.Mounts, m)
	}
}

// checkVolumeDrivers refuses a driver that keeps the data elsewhere, because the service would start without that data.
func (t *translator) checkVolumeDrivers() {
	for _, name := range sortedKeys(t.project.Volumes) {
		if driver := t.project.Volumes[name].Driver; driver != "" && driver != "local" {
			t.addFinding(Refusal, key{"volumes", name, "driver"}, "the data of %.80q cannot be mounted; remove the key to use a volume on the service's node", driver)
		}
	}
}

func (t *translator) readNumber(at key, text string, base int) int {
	n, err := strconv.ParseUint(cmp.Or(text, "0"), base, 31)
	if err != nil {
		t.addFinding(Refusal, at, "%q is not valid here; use a number", text)
	}
	return int(n)
}

func (t *translator) translateTmpfs(s *Service, entry string) {
	target, options, _ := strings.Cut(entry, ":")
	m := run.Mount{Path: path.Clean(target)}
	at := s.key("tmpfs").item(m.Path)
	var flags []string
	for option := range strings.SplitSeq(options, ",") {
		opposite, isNegated := strings.CutPrefix(option, "no")
		if !isNegated {
			opposite = "no" + option
		}
		switch name, value, _ := strings.Cut(option, "="); {
		case name == "uid":
			m.UID = t.readNumber(at, value, 10)
		case name == "gid":
			m.GID = t.readNumber(at, value, 10)
		case name == "mode":
			m.Mode = uint32(t.readNumber(at, value, 8))
		case name == "size":
			m.Bytes = t.readTmpfsSize(s, at, value)
		case option == "ro" || option == "rw":
			m.ReadOnly = option == "ro"
		case run.IsMountFlag(option):
			flags = append(flags, option)
		case run.IsMountFlag(opposite):
			flags = slices.DeleteFunc(flags, func(flag string) bool { return flag == opposite })
		case !slices.Contains(tmpfsHints, name):
			t.addFinding(Refusal, at, "the option %.80q is not supported; use size, mode, uid, gid, ro, noexec, suid or dev", option)
		}
	}
	m.Flags = strings.Join(lists.Unique(flags), " ")
	t.addTmpfs(s, at, m)
}

// tmpfsHints are the options that only tune a tmpfs, or concern a host.
var tmpfsHints = append(strings.Fields(`defaults sync async dirsync atime noatime diratime nodiratime relatime norelatime strictatime nostrictatime
	private rprivate nr_inodes mpol noswap z Z`), "")

// readTmpfsSize reads bytes, or a share of the service's memory. To Linux, 0 means no limit.
func (t *translator) readTmpfsSize(s *Service, at key, text string) uint64 {
	var size types.UnitBytes
	if percent, ok := strings.CutSuffix(text, "%"); ok {
		size = types.UnitBytes(s.MemoryBytes / 100 * uint64(min(t.readNumber(at, percent, 10), 100)))
	} else if size.DecodeMapstructure(text) != nil || size < 0 {
		t.addFinding(Refusal, at, "%.80q is not a size; use one such as 64m or 50%%", text)
		return 0
	}
	return cmp.Or(uint64(size), s.MemoryBytes)
}

// readReference returns the path, owner and mode of a secret or a config.
func (t *translator) readReference(at key, dir string, ref types.FileReferenceConfig) run.Mount {
	m := run.Mount{Path: path.Clean(resolvePath(dir, cmp.Or(ref.Target, ref.Source))), UID: t.readNumber(at, ref.UID, 10), GID: t.readNumber(at, ref.GID, 10)}
	if ref.Mode != nil {
		m.Mode = uint32(*ref.Mode)
	}
	return m
}

// readObject returns the value of a secret or a config.
func (t *translator) readObject(at key, o types.FileObjectConfig, limit int) ([]byte, bool) {
	if o.File != "" {
		value, err := readFile(o.File, limit)
		if err != nil {
			t.addFinding(Refusal, at.with("file"), "%v; provide a file of at most %d KiB", err, limit>>10)
		}
		return value, err == nil
	}
	value, set := t.project.Environment[o.Environment]
	switch value = cmp.Or(o.Content, value); {
	case o.Environment != "" && !set && value == "":
		t.addFinding(Refusal, at.with("environment"), "the variable %s is not set; set it in .env", o.Environment)
	case len(value) > limit:
		t.addFinding(Refusal, at, "the value is larger than %d KiB; split it", limit>>10)
	default:
		return []byte(value), true
	}
	return nil, false
}

// addSecret mounts a secret. As in Docker all users can read it by default: many entrypoints
// start as root and then change the user.
func (t *translator) addSecret(s *Service, at key, m run.Mount, value []byte) {
	m.Kind, m.Source, m.Mode = run.MountSecret, path.Base(m.Path), cmp.Or(m.Mode, 0o444)
	if path.Dir(m.Path) != secretsDir || !appspec.SecretName(m.Source) || strings.HasPrefix(m.Source, "formation.") {
		m.Source = "file." + hashPath(m.Path)
	}
	if m.Parts = countParts(value); t.addMount(s, at, m) {
		t.storeSecret(s, at, m.Source, value)
	}
}

// secretLimit returns the largest size of a secret file. Only the guest may create files in
// secretsDir, one for each secret.
func secretLimit(target string) int {
	if isWithin(target, secretsDir) {
		return crdt.MaxSecretValue
	}
	return run.MaxSecretParts * crdt.MaxSecretValue
}

// countParts returns run.Mount.Parts for a secret file.
func countParts(value []byte) int {
	if len(value) <= crdt.MaxSecretValue {
		return 0
	}
	return (len(value) + crdt.MaxSecretValue - 1) / crdt.MaxSecretValue
}

func (t *translator) storeSecret(s *Service, at key, source string, value []byte) {
	names := run.SecretParts(source, countParts(value))
	if len(s.Secrets)+len(names) > maxSecretFiles {
		t.addFinding(Refusal, at, "a service has at most %d secret files, and a large one counts once for each 4 KiB; remove some, or name them in .formignore",
			maxSecretFiles)
		return
	}
	for n, name := range names {
		s.Secrets[name] = value[n*crdt.MaxSecretValue : min(len(value), (n+1)*crdt.MaxSecretValue)]
	}
}

func (t *translator) translateConfig(s *Service, ref types.FileReferenceConfig) {
	at, o := s.key("configs").item(ref.Source), types.FileObjectConfig(t.project.Configs[ref.Source])
	m := t.readReference(at, "/", ref)
	file := image.File{Source: o.File, Target: m.Path, UID: m.UID, GID: m.GID, Mode: m.Mode}
	if o.File != "" {
		t.copyPath(s, at, file, false)
		return
	}
	value, ok := t.readObject(key{"configs", ref.Source}, o, maxFileBytes)
	switch {
	case !ok:
	case len(value) <= crdt.MaxSecretValue: // interpolation may have put a password into it
		t.addSecret(s, at, m, value)
	default:
		file.Content = value
		t.addCopy(s, fileCopy{File: file, at: at})
		t.addFinding(Warning, at, "%s is too large for a secret and %s", ref.Source, copiedText)
	}
}
