package packer

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/google/shlex"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/shellword"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// Labels in which a pack records how it was made, for the next ship.
const (
	shipLabels      = "formation.ship."
	pulledLabel     = shipLabels + "pulled"     // the reference of the image that the pack runs
	entrypointLabel = shipLabels + "entrypoint" // JSON: the arguments that precede a --command
	argsLabel       = shipLabels + "args"       // the names of the build arguments that came from the environment
	FlagsLabel      = shipLabels + "flags"      // the overrides, as on a command line
)

// Label returns the value of a pack's label, or "".
func Label(cfg rootnode.RunConfig, key string) string {
	for _, l := range cfg.Labels {
		if l.Key == key {
			return l.Value
		}
	}
	return ""
}

// setPackLabel sets a label, or removes it for an empty value.
func setPackLabel(cfg *rootnode.RunConfig, key, value string) {
	cfg.Labels = slices.DeleteFunc(slices.Clone(cfg.Labels), func(l rootnode.EnvVar) bool { return l.Key == key })
	if value != "" {
		cfg.Labels = append(cfg.Labels, rootnode.EnvVar{Key: key, Value: value})
	}
}

// An override is one validated flag that changes a setting of a pack.
type override struct {
	flag, value string
	setting     string // a later override of the same setting replaces this one

	number uint64        // bytes or processors; 0 for a volume without a size
	path   string        // of a volume
	isOff  bool          // the volume is given up; such an override is for one ship, so no pack records it
	port   rootnode.Port // of --expose and --public
	words  []string      // of --command and --entrypoint
}

// Overrides change the settings of a pack, as --memory and similar flags do. They are sorted by
// flag, so that the order on the command line does not change the pack.
type Overrides []override

// Add validates and adds one override. flag is memory, cpus, disk, expose, public, volume, command,
// entrypoint, ephemeral or confidential.
func (o *Overrides) Add(flag, value string) (err error) {
	v := override{flag: flag, value: value, setting: flag}
	switch flag {
	case "command", "entrypoint":
		v.words, err = parseCommandFlag(value)
		if err == nil && flag == "command" && len(v.words) == 0 {
			err = errors.New("it is empty; form ship --reset returns to the original command")
		}
	case "confidential":
		if value != storerun.ConfidentialOn && value != storerun.ConfidentialLocked {
			err = errors.New("write --confidential alone, or --confidential=locked")
		}
	case "volume":
		err = v.parseVolume()
	case "ephemeral":
		v.value = path.Clean(value)
		v.setting, err = "ephemeral "+v.value, storerun.Settings{Ephemeral: []string{v.value}}.Check()
	case "memory", "disk":
		v.value = phrase.InFormfileSyntax(value) // a pack stores the value in that syntax
		err = v.parseAsInstruction(flag, v.value)
	default:
		err = v.parseAsInstruction(flag, value)
	}
	if err == nil {
		*o = o.MergedWith(Overrides{v})
	}
	return err
}

var plainValue = regexp.MustCompile(`^[\w./:+-]+$`)

// parseAsInstruction validates a value by the rules and limits of the Formfile.
func (v *override) parseAsInstruction(flag, value string) error {
	instruction := map[string]string{"memory": "MEM", "cpus": "VCPU", "disk": "DISK", "expose": "EXPOSE", "public": "EXPOSE"}[flag]
	if instruction == "" || !plainValue.MatchString(value) {
		return errors.New("one value is expected")
	}
	f, err := formfile.Parse("", []byte("NAME flag\n"+instruction+" "+value))
	if list := formfile.ErrorList(nil); errors.As(err, &list) {
		return errors.New(strings.TrimPrefix(list[0].Msg, instruction+" "))
	} else if err != nil {
		return err
	}
	v.number = map[string]uint64{"memory": f.MemoryBytes, "cpus": uint64(f.VCPU), "disk": f.DiskBytes}[flag]
	for _, p := range f.Expose {
		v.port = rootnode.Port{Port: p.Port, Proto: p.Proto, Public: flag == "public"}
		v.setting = fmt.Sprintf("port %d/%s", p.Port, p.Proto)
	}
	return nil
}

func (v *override) parseVolume() error {
	at, size, sized := strings.Cut(v.value, ":")
	if !path.IsAbs(at) || strings.HasPrefix(size, "/") {
		return errors.New("a volume is a folder inside the instance, such as /data or /data:10G; folders of this machine cannot be mounted")
	}
	v.path = path.Clean(at)
	v.setting = "volume " + v.path
	v.isOff = size == "off"
	if sized && !v.isOff {
		size = phrase.InFormfileSyntax(size)
		v.value = at + ":" + size
		if err := v.parseAsInstruction("disk", size); err != nil {
			return err
		}
	}
	return storerun.Settings{Volumes: []storerun.Volume{{Path: v.path, Bytes: formfile.DefaultVolumeBytes}}}.Check()
}

var (
	quotedText  = regexp.MustCompile(`\\.|'[^']*'|"(\\.|[^"\\])*"`)
	shellSyntax = regexp.MustCompile("[|&;<>()$`*\n]|^\\s*\\w+=")
)

// parseCommandFlag parses a JSON array, or words with shell quoting. It adds a shell only if the
// text needs one: many images have no shell, and their ENTRYPOINT inspects the first word.
func parseCommandFlag(text string) (words []string, err error) {
	unquoted := quotedText.ReplaceAllStringFunc(text, func(q string) string {
		if q[0] == '"' && strings.ContainsAny(q, "$`") {
			return "$"
		}
		return "-"
	})
	switch {
	case len(text) > formfile.MaxValueBytes:
		return nil, fmt.Errorf("it is longer than %d bytes", formfile.MaxValueBytes)
	case json.Unmarshal([]byte(text), &words) == nil && words != nil:
	case strings.HasPrefix(text, "[") && !strings.HasPrefix(text, "[ "):
		return nil, errors.New(`it is not a JSON array of strings, such as ["node", "worker.js"]`)
	case strings.ContainsAny(unquoted, `"'\`):
		return nil, errors.New("it has an unclosed quote, or ends with a backslash")
	case shellSyntax.MatchString(unquoted):
		words = []string{"/bin/sh", "-c", text}
	default:
		words, err = shlex.Split(text)
	}
	if len(words) > 0 && words[0] == "" || strings.ContainsRune(strings.Join(words, ""), 0) {
		return nil, errors.New("its first word is empty, or it contains a zero byte")
	}
	return words, err
}

// Has reports whether o contains the flag.
func (o Overrides) Has(flag string) bool {
	return slices.ContainsFunc(o, func(v override) bool { return v.flag == flag })
}

// AddsVolume reports whether o has a volume at a path.
func (o Overrides) AddsVolume(at string) bool {
	return slices.ContainsFunc(o, func(v override) bool { return v.path == at && !v.isOff })
}

// DropsVolume reports whether o gives up the volume at a path.
func (o Overrides) DropsVolume(at string) bool {
	return slices.ContainsFunc(o, func(v override) bool { return v.path == at && v.isOff })
}

func (o Overrides) index(setting string) int {
	return slices.IndexFunc(o, func(v override) bool { return v.setting == setting })
}

// MergedWith returns o and later together. For the same setting, later wins.
func (o Overrides) MergedWith(later Overrides) Overrides {
	out := slices.Clone(o)
	for _, v := range later {
		switch at := out.index(v.setting); {
		case at < 0:
			out = append(out, v)
		case v.flag != "volume" || v.number > 0 || v.isOff || out[at].isOff: // a volume without a size keeps its size
			out[at] = v
		}
	}
	slices.SortStableFunc(out, func(x, y override) int { return cmp.Compare(x.flag, y.flag) })
	return out
}

// Except returns o without the settings in others.
func (o Overrides) Except(others Overrides) Overrides {
	return slices.DeleteFunc(slices.Clone(o), func(v override) bool { return others.index(v.setting) >= 0 })
}

// String formats the overrides as command-line flags.
func (o Overrides) String() string {
	var words []string
	for _, v := range o {
		value := v.value
		if !plainValue.MatchString(value) {
			value = shellword.Quote(value)
		}
		if v.flag == "confidential" { // its value is optional, and so is no word of its own
			words = append(words, strings.TrimSuffix("--confidential="+value, "="+storerun.ConfidentialOn))
			continue
		}
		if v.flag == "ephemeral" { // likewise
			words = append(words, strings.TrimSuffix("--ephemeral="+value, "="+storerun.WholeDisk))
			continue
		}
		words = append(words, "--"+v.flag, value)
	}
	return strings.Join(words, " ")
}

// RecordedOverrides returns the overrides that a pack was made with.
func RecordedOverrides(cfg rootnode.RunConfig) (o Overrides, err error) {
	words, err := shlex.Split(Label(cfg, FlagsLabel))
	for err == nil && len(words) > 0 {
		if flag, value, _ := strings.Cut(words[0], "="); flag == "--confidential" {
			err, words = o.Add("confidential", cmp.Or(value, storerun.ConfidentialOn)), words[1:]
		} else if flag == "--ephemeral" {
			err, words = o.Add("ephemeral", cmp.Or(value, storerun.WholeDisk)), words[1:]
		} else if len(words) >= 2 {
			err, words = o.Add(strings.TrimPrefix(words[0], "--"), words[1]), words[2:]
		} else {
			break
		}
	}
	if err != nil || len(words) > 0 {
		return nil, usererr.Errorf(api.ExitUsage, "cannot read the flags that the pack was made with: %.200q", Label(cfg, FlagsLabel)).
			Hint("ship its folder or image with --reset, and repeat the flags that it needs")
	}
	return o, nil
}

// apply changes a pack's settings and records the flags. The note is for the user.
func (o Overrides) apply(cfg *rootnode.RunConfig) (note string, err error) {
	recorded, err := RecordedOverrides(*cfg)
	if err != nil {
		return "", err
	}
	all := recorded.MergedWith(o)
	if cfg.Confidential == storerun.ConfidentialLocked && !recorded.Has("confidential") {
		all = all.Except(Overrides{{setting: "confidential"}}) // a flag of an earlier ship must not unlock a Formfile
	}
	cfg.Expose, cfg.Volumes = slices.Clone(cfg.Expose), slices.Clone(cfg.Volumes)
	for _, v := range cfg.Volumes {
		if all.DropsVolume(v.Path) && !recorded.AddsVolume(v.Path) {
			return "", usererr.Errorf(api.ExitUsage, "--volume %s:off: the image or its file declares that volume; nothing was changed", v.Path).
				Hint("omit the flag, or remove the VOLUME from the file")
		}
	}
	cfg.Volumes = slices.DeleteFunc(cfg.Volumes, func(v storerun.Volume) bool { return all.DropsVolume(v.Path) })
	all = slices.DeleteFunc(all, func(v override) bool { return v.isOff })
	original := cfg.Entrypoint
	if err := all.replaceCommand(cfg); err != nil {
		return "", err
	}
	if !slices.Equal(original, cfg.Entrypoint) {
		note = all.dropReadiness(cfg)
	}
	for _, v := range all {
		v.applyTo(cfg)
	}
	setPackLabel(cfg, FlagsLabel, all.String())
	if err := cfg.Settings.Check(); err != nil {
		return "", usererr.Errorf(api.ExitUsage, "--volume: %w", err)
	}
	if len(cfg.Expose) > formfile.MaxExpose {
		return "", usererr.Errorf(api.ExitUsage, "--expose and --public: %d ports exceed the limit of %d", len(cfg.Expose), formfile.MaxExpose)
	}
	return note, nil
}

func (v override) applyTo(cfg *rootnode.RunConfig) {
	switch v.flag {
	case "memory":
		cfg.MemoryBytes, cfg.BorrowedBytes = v.number, 0
	case "confidential":
		cfg.Confidential = v.value
	case "ephemeral":
		cfg.Ephemeral = storerun.WithEphemeral(cfg.Ephemeral, v.value)
	case "cpus":
		cfg.VCPU = int(v.number)
	case "disk":
		cfg.DiskBytes = v.number
	case "volume":
		at := slices.IndexFunc(cfg.Volumes, func(o storerun.Volume) bool { return o.Path == v.path })
		if at < 0 {
			cfg.Volumes = append(cfg.Volumes, storerun.Volume{Path: v.path, Bytes: cmp.Or(v.number, formfile.DefaultVolumeBytes)})
		} else if v.number > 0 {
			cfg.Volumes[at].Bytes = v.number
		}
	case "expose", "public":
		// Move the port to the end. The order matters, because the first public port is the web
		// site.
		if at := slices.IndexFunc(cfg.Expose, v.namesPort); at >= 0 {
			v.port.Sticky = v.port.Public && cfg.Expose[at].Sticky
			cfg.Expose = slices.Delete(cfg.Expose, at, at+1)
		}
		cfg.Expose = append(cfg.Expose, v.port)
	}
}

func (v override) namesPort(p rootnode.Port) bool {
	return p.Port == v.port.Port && p.Proto == v.port.Proto
}

// replaceCommand applies --entrypoint and --command as docker run does.
func (o Overrides) replaceCommand(cfg *rootnode.RunConfig) error {
	entrypoint, command := o.index("entrypoint"), o.index("command")
	var words []string
	switch label := Label(*cfg, entrypointLabel); {
	case entrypoint >= 0:
		words = o[entrypoint].words
	case command < 0:
		return nil
	case label != "":
		err := json.Unmarshal([]byte(label), &words)
		isScript := len(words) == 3 && words[1] == "-c" && strings.HasSuffix(words[0], "sh")
		if err != nil || isScript && !strings.Contains(words[2], "$@") {
			return usererr.Errorf(api.ExitUsage, "--command would have no effect: the image's ENTRYPOINT %.200s takes no arguments", label).
				Hint("replace the ENTRYPOINT too: --entrypoint ''")
		}
	}
	if command >= 0 {
		words = slices.Concat(words, o[command].words)
	}
	cfg.Entrypoint = words
	return nil
}

// dropReadiness removes the ports and the health check of a replaced command; with them, a worker
// would never become ready. A port that a flag names stays, and so does its health check.
func (o Overrides) dropReadiness(cfg *rootnode.RunConfig) (note string) {
	var dropped []string
	keep := ""
	cfg.Expose = slices.DeleteFunc(cfg.Expose, func(p rootnode.Port) bool {
		if slices.ContainsFunc(o, func(v override) bool { return v.namesPort(p) }) {
			return false
		}
		port, flag := fmt.Sprintf("%d/%s", p.Port, p.Proto), " --expose "
		if p.Public {
			flag = " --public "
		}
		dropped, keep = append(dropped, "port "+port), keep+flag+port
		return true
	})
	if h := cfg.Health; h != nil && !slices.ContainsFunc(cfg.Expose, func(p rootnode.Port) bool { return h.Port == 0 || h.Port == p.Port }) {
		cfg.Health, cfg.StartPeriod = nil, 0
		dropped = append(dropped, "the health check")
	}
	if len(dropped) > 0 {
		note = "dropped with the original command: " + strings.Join(dropped, ", ")
	}
	if keep != "" {
		note += "\nhint: if the new command listens there too, add:" + keep
	}
	return note
}

// ListPublicPorts returns the ports that --public names.
func (o Overrides) ListPublicPorts() (ports []int) {
	for _, v := range o {
		if v.flag == "public" {
			ports = append(ports, v.port.Port)
		}
	}
	return ports
}
