package guest

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/formthefog/formation/store/run"
)

const defaultPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

var validEnvKey = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

// environment is Config.Env sorted into scopes. Later entries win.
type environment struct {
	system   map[string]string
	users    map[string]map[string]string
	services map[string]map[string]string
	// image omits the defaults that a container runtime does not set.
	image bool
}

func newEnvironment(vars []EnvVar) (environment, error) {
	return sortVariables(vars, validEnvKey.MatchString)
}

func newGuestEnvironment(cfg Config) (environment, error) {
	if cfg.Image == "" {
		return newEnvironment(cfg.Env)
	}
	e, err := sortVariables(append([]EnvVar{{Key: "HOSTNAME", Value: cfg.Hostname}}, cfg.Env...), run.IsImageVariable)
	e.image = true
	return e, err
}

func sortVariables(vars []EnvVar, validName func(string) bool) (environment, error) {
	e := environment{system: map[string]string{}, users: map[string]map[string]string{}, services: map[string]map[string]string{}}
	for _, v := range vars {
		if !validName(v.Key) || strings.ContainsRune(v.Value, 0) {
			return e, fmt.Errorf("environment: bad variable %q", v.Key)
		}
		scope, name, _ := strings.Cut(v.Scope, ":")
		switch {
		case scope == "" || scope == "system":
			e.system[v.Key] = v.Value
		case scope == "user" && validUserName.MatchString(name):
			putVariable(e.users, name, v)
		case scope == "service" && name != "" && !strings.ContainsAny(name, "/\x00\n") && name[0] != '.':
			putVariable(e.services, name, v)
		default:
			return e, fmt.Errorf("environment: bad scope %q of %s", v.Scope, v.Key)
		}
	}
	return e, nil
}

func putVariable(m map[string]map[string]string, name string, v EnvVar) {
	if m[name] == nil {
		m[name] = map[string]string{}
	}
	m[name][v.Key] = v.Value
}

// forUser returns the environment for acc: the system scope, the user's, then extra ("K=V").
func (e environment) forUser(acc account, extra ...string) []string {
	out := map[string]string{
		"PATH": defaultPath, "HOME": acc.Home, "USER": acc.Name, "LOGNAME": acc.Name,
		"SHELL": acc.Shell, "LANG": "C.UTF-8",
	}
	if e.image {
		out = map[string]string{"PATH": defaultPath, "HOME": acc.Home}
	}
	maps.Copy(out, e.system)
	maps.Copy(out, e.users[acc.Name])
	for _, kv := range extra {
		if k, v, ok := strings.Cut(kv, "="); ok {
			out[k] = v
		}
	}
	return envList(out)
}

// forEntrypoint is forUser plus the entrypoint's service scopes, and then secrets ("K=V").
func (e environment) forEntrypoint(acc account, cfg Config, secrets ...string) []string {
	return e.forUser(acc, append(e.programVariables(cfg), secrets...)...)
}

// programVariables are the entrypoint's variables beyond those of its user, without secrets.
func (e environment) programVariables(cfg Config) []string {
	extra := []string{
		"FORMATION_INSTANCE=" + cfg.Instance, "FORMATION_NAME=" + cfg.Name,
		fmt.Sprintf("FORMATION_SLOT=%d", cfg.Slot),
	}
	for _, name := range []string{"entrypoint", cfg.Name} {
		extra = append(extra, envList(e.services[name])...)
	}
	return extra
}

// lookupVariable returns the value of a variable in a list of "K=V", or "".
func lookupVariable(env []string, name string) string {
	for _, kv := range env {
		if value, ok := strings.CutPrefix(kv, name+"="); ok {
			return value
		}
	}
	return ""
}

func envList(m map[string]string) []string {
	out := make([]string, 0, len(m))
	for k, v := range m {
		out = append(out, k+"="+v)
	}
	slices.Sort(out)
	return out
}

// environmentFile returns /etc/environment, which PAM reads for every session. The format has no
// escapes, so values with # or a line break are left to sshd and the profile.
func (e environment) environmentFile() string {
	can := maps.Clone(e.system)
	maps.DeleteFunc(can, func(_, v string) bool { return strings.Contains(v, "#") })
	return formatAssignments(can, func(v string) string { return `"` + v + `"` })
}

// defaultsFile is /etc/default/NAME of a service, read by shells and systemd.
func (e environment) defaultsFile(service string) string {
	return formatAssignments(e.services[service], shellQuote)
}

func formatAssignments(m map[string]string, quote func(string) string) string {
	var b strings.Builder
	for _, kv := range envList(m) {
		k, v, _ := strings.Cut(kv, "=")
		if !strings.Contains(v, "\n") {
			fmt.Fprintf(&b, "%s=%s\n", k, quote(v))
		}
	}
	return b.String()
}

// profileScript returns the script that sets system and user variables in login shells.
func (e environment) profileScript() string {
	var b strings.Builder
	b.WriteString("# Written at each boot from the pack's ENV.\n")
	export := func(indent string, m map[string]string) {
		for _, kv := range envList(m) {
			k, v, _ := strings.Cut(kv, "=")
			fmt.Fprintf(&b, "%sexport %s=%s\n", indent, k, shellQuote(v))
		}
	}
	export("", e.system)
	if len(e.users) > 0 {
		b.WriteString("case \"$(id -un)\" in\n")
		for _, n := range slices.Sorted(maps.Keys(e.users)) {
			fmt.Fprintf(&b, "%s)\n", n)
			export("\t", e.users[n])
			b.WriteString("\t;;\n")
		}
		b.WriteString("esac\n")
	}
	return b.String()
}

func shellQuote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }
