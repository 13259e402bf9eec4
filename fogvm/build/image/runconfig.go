package image

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	dockerspec "github.com/moby/docker-image-spec/specs-go/v1"

	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// Size limits within a pack's root node, which has store.MaxRoot bytes for settings and layers.
const (
	maxCommandBytes = 32 << 10
	maxEnvBytes     = 32 << 10 // minus the size of the command
	maxLabelBytes   = 4 << 10
	pairOverhead    = 32 // of an encoded variable or label
)

// RunConfig translates the image's settings, and adds the default sizes of a Formfile. Each note is
// one line about a setting that could not be translated. Only an unusable user, command or working
// directory is an error.
func (img *Image) RunConfig() (cfg rootnode.RunConfig, notes []string, err error) {
	t := translation{
		VCPU: formfile.DefaultVCPU, MemoryBytes: formfile.DefaultMemoryBytes, DiskBytes: formfile.DefaultDiskBytes,
		Restart: formfile.DefaultRestart, Init: "agent", Partition: formfile.DefaultPartition}
	name := strings.Join(strings.FieldsFunc(img.Name, unicode.IsControl), " ")
	t.Image = cmp.Or(strings.ToValidUTF8(name[:min(len(name), run.MaxImageName)], ""), "image")
	c := &img.Config
	if err := cmp.Or(t.setUser(c.User), t.setCommand(c)); err != nil {
		return cfg, nil, fmt.Errorf("%s: %w", t.Image, err)
	}
	t.setEnv(c.Env)
	t.setStopSignal(c.StopSignal)
	t.setVolumes(c.Volumes)
	t.setLabels(c.Labels)
	t.setPorts(c.ExposedPorts)
	t.setHealth(c)
	if len(t.Entrypoint) == 0 && (len(t.Expose) > 0 || t.Health != nil) {
		t.Expose, t.Health, t.StartPeriod = nil, nil, 0
		t.addNote("left out the ports and the health check: the image starts no program that could answer them")
	}
	return t.RunConfig, t.notes, nil
}

type translation struct {
	rootnode.RunConfig
	notes []string
}

func (t *translation) addNote(format string, args ...any) {
	t.notes = append(t.notes, fmt.Sprintf(format, args...))
}

func (t *translation) noteOmitted(kind string, names []string, reason string) {
	const shown = 5
	if len(names) == 0 {
		return
	}
	list := strings.Trim(fmt.Sprintf("%.80q", names[:min(len(names), shown)]), "[]")
	if len(names) > shown {
		list += fmt.Sprintf(" and %d more", len(names)-shown)
	}
	t.addNote("left out %s %s: %s", kind, list, reason)
}

func (t *translation) setUser(user string) error {
	if user = strings.TrimSuffix(user, ":"); strings.HasPrefix(user, ":") {
		user = "0" + user
	}
	if t.User = user; t.Check() != nil {
		return invalidf("its USER %.80q is not a name or number such as node or 1000:1000", user)
	}
	return nil
}

func (t *translation) setCommand(c *dockerspec.DockerOCIImageConfig) error {
	if t.Workdir = path.Join("/", c.WorkingDir); len(t.Workdir) > maxPath || strings.ContainsRune(t.Workdir, 0) {
		return invalidf("its WORKDIR %.80q is not a path", c.WorkingDir)
	}
	argv := slices.Concat(c.Entrypoint, c.Cmd)
	if len(argv) > 0 && argv[0] == "" { // ENTRYPOINT [""] clears an inherited one
		argv = argv[1:]
	}
	switch text := strings.Join(argv, " "); {
	case len(text) > maxCommandBytes || strings.ContainsRune(text, 0):
		return invalidf("its command has a zero byte or more than %d KiB; move it into a script", maxCommandBytes>>10)
	case isPrompt(argv):
		t.addNote("the command %.80q needs a terminal and is not started; the instance is a VM to log in to", text)
	case len(argv) > 0:
		t.Entrypoint = argv
	}
	return nil
}

var (
	// wrapper matches entrypoints that only pass their arguments on.
	wrapper     = regexp.MustCompile(`^(docker-entrypoint\.sh|docker-php-entrypoint|__cacert_entrypoint\.sh|tini|dumb-init|env|--)$`)
	interpreter = regexp.MustCompile(`^((ba|a|da|z|k|fi|pw)?sh|node|nodejs|python|pypy|ruby|irb|perl|php|lua|jshell|groovysh|erl|iex|ghci|julia|R)[0-9.]*$`)
	promptFlags = []string{"-i", "-l", "--login", "-a", "-de0"}
)

// isPrompt reports whether argv is a bare shell or interpreter, which exits without a terminal.
func isPrompt(argv []string) bool {
	for len(argv) > 0 && wrapper.MatchString(path.Base(argv[0])) {
		argv = argv[1:]
	}
	switch {
	case len(argv) == 0 || !interpreter.MatchString(path.Base(argv[0])):
		return false
	case path.Dir(argv[0]) != "." && !strings.HasSuffix(path.Dir(argv[0]), "/bin") || strings.HasPrefix(argv[0], "."):
		return false // an application that happens to be called /app/node
	case len(argv) == 3 && argv[1] == "-c": // the shell form, CMD bash
		return !strings.ContainsAny(argv[2], ";&|<\n") && isPrompt(strings.Fields(argv[2]))
	}
	return len(argv) == 1 || len(argv) == 2 && slices.Contains(promptFlags, argv[1])
}

func (t *translation) setEnv(env []string) {
	last := map[string]int{}
	for i, pair := range env {
		key, _, _ := strings.Cut(pair, "=")
		last[key] = i
	}
	var malformed, excess []string
	room := maxEnvBytes - len(strings.Join(t.Entrypoint, " "))
	for i, pair := range env {
		switch key, value, set := strings.Cut(pair, "="); {
		case last[key] != i:
		case !set || !run.IsImageVariable(key) || strings.ContainsRune(value, 0):
			malformed = append(malformed, key)
		case len(pair)+pairOverhead > room:
			excess = append(excess, key)
		default:
			room -= len(pair) + pairOverhead
			t.Env = append(t.Env, rootnode.EnvVar{Scope: "system", Key: key, Value: value})
		}
	}
	t.noteOmitted("ENV", malformed, "not a valid name with a value")
	t.noteOmitted("ENV", excess, fmt.Sprintf("a pack can have at most %d KiB of variables; pass the others with --env-file", maxEnvBytes>>10))
}

func (t *translation) setStopSignal(signal string) {
	if n, err := run.Signal(signal); err == nil {
		t.StopSignal = run.SignalName(n)
	} else if signal != "" {
		t.noteOmitted("STOPSIGNAL", []string{signal}, "not a signal; SIGTERM stops the program")
	}
}

func (t *translation) setVolumes(volumes map[string]struct{}) {
	var unusable, excess []string
	for _, at := range slices.Sorted(maps.Keys(volumes)) {
		switch v := (run.Volume{Path: path.Join("/", at), Bytes: formfile.DefaultVolumeBytes}); {
		case slices.Contains(t.Volumes, v):
		case run.Settings{Volumes: []run.Volume{v}}.Check() != nil:
			unusable = append(unusable, at)
		case len(t.Volumes) == run.MaxVolumes:
			excess = append(excess, at)
		default:
			t.Volumes = append(t.Volumes, v)
		}
	}
	t.noteOmitted("VOLUME", unusable, "a volume cannot have this path, so files there do not outlive a release")
	t.noteOmitted("VOLUME", excess, fmt.Sprintf("at most %d volumes are allowed, so files there do not outlive a release", run.MaxVolumes))
}

func (t *translation) setLabels(labels map[string]string) {
	var reserved, excess []string
	room := maxLabelBytes
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		switch size := len(key) + len(labels[key]) + pairOverhead; {
		case strings.HasPrefix(key, "formation."):
			reserved = append(reserved, key)
		case size > room || len(t.Labels) == formfile.MaxLabels:
			excess = append(excess, key)
		default:
			room -= size
			t.Labels = append(t.Labels, rootnode.EnvVar{Key: key, Value: labels[key]})
		}
	}
	t.noteOmitted("LABEL", reserved, "the name is reserved")
	t.noteOmitted("LABEL", excess, fmt.Sprintf("a pack can have at most %d labels, of %d KiB in total", formfile.MaxLabels, maxLabelBytes>>10))
}

func (t *translation) setPorts(exposed map[string]struct{}) {
	var malformed []string
	ports := map[rootnode.Port]bool{}
	for _, text := range slices.Sorted(maps.Keys(exposed)) {
		numbers, proto, _ := strings.Cut(strings.ToLower(text), "/")
		from, to, _ := strings.Cut(numbers, "-")
		first, errFirst := strconv.ParseUint(from, 10, 16)
		last, errLast := strconv.ParseUint(cmp.Or(to, from), 10, 16)
		if proto = cmp.Or(proto, "tcp"); errFirst != nil || errLast != nil || first == 0 || last < first || proto != "tcp" && proto != "udp" {
			malformed = append(malformed, text)
			continue
		}
		for port := first; port <= min(last, first+formfile.MaxExpose); port++ {
			ports[rootnode.Port{Port: int(port), Proto: proto}] = true
		}
	}
	t.noteOmitted("EXPOSE", malformed, "not a TCP or UDP port")
	t.Expose = slices.SortedFunc(maps.Keys(ports), func(a, b rootnode.Port) int {
		return cmp.Or(strings.Compare(a.Proto, b.Proto), a.Port-b.Port)
	})
	if len(t.Expose) > formfile.MaxExpose {
		next := t.Expose[formfile.MaxExpose]
		t.addNote("left out EXPOSE from %d/%s on: at most %d ports are allowed", next.Port, next.Proto, formfile.MaxExpose)
		t.Expose = t.Expose[:formfile.MaxExpose]
	}
}

// setHealth uses Docker's defaults, and the ranges of a Formfile.
func (t *translation) setHealth(c *dockerspec.DockerOCIImageConfig) {
	h := c.Healthcheck
	if h == nil || len(h.Test) == 0 || h.Test[0] == "NONE" {
		return
	}
	argv := slices.Clone(h.Test[1:])
	if h.Test[0] == "CMD-SHELL" {
		shell := c.Shell
		if len(shell) == 0 {
			shell = []string{"/bin/sh", "-c"}
		}
		argv = slices.Concat(shell, argv)
	}
	hasCommand := (h.Test[0] == "CMD" || h.Test[0] == "CMD-SHELL") && len(h.Test) > 1
	if text := strings.Join(argv, " "); !hasCommand || len(text) > formfile.MaxValueBytes || strings.ContainsRune(text, 0) {
		t.addNote("left out HEALTHCHECK: it needs CMD or CMD-SHELL and a command of at most %d bytes", formfile.MaxValueBytes)
		return
	}
	t.Health = &rootnode.Health{
		Kind: "cmd", Command: argv,
		Interval: clampOption(t, "interval", cmp.Or(h.Interval, 30*time.Second), time.Second, time.Hour).Milliseconds(),
		Timeout:  clampOption(t, "timeout", cmp.Or(h.Timeout, 30*time.Second), 100*time.Millisecond, 10*time.Minute).Milliseconds(),
		Retries:  clampOption(t, "retries", cmp.Or(h.Retries, 3), 1, 100),
	}
	period := clampOption(t, "start-period", h.StartPeriod, 0, run.MaxStartPeriod*time.Second)
	t.StartPeriod = int((period + time.Second - 1) / time.Second)
}

func clampOption[T cmp.Ordered](t *translation, option string, value, least, most T) T {
	used := min(max(value, least), most)
	if used != value {
		t.addNote("HEALTHCHECK --%s=%v is out of range; %v is used", option, value, used)
	}
	return used
}
