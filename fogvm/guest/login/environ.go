package login

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/shellword"
	"github.com/formthefog/formation/store/run"
)

// DefaultPath is the PATH of a program whose pack sets none.
const DefaultPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// ValidEnvKey matches the names of variables that a shell accepts.
var ValidEnvKey = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

// Environment is Config.Env sorted into scopes. Later entries win.
type Environment struct {
	system   map[string]string
	users    map[string]map[string]string
	Services map[string]map[string]string
	// image omits the defaults that a container runtime does not set.
	image bool
}

// NewGuestEnvironment sorts the variables of cfg. It refuses an invalid name, value or scope.
func NewGuestEnvironment(cfg guestwire.Config) (Environment, error) {
	if cfg.Image == "" {
		return sortVariables(cfg.Env, ValidEnvKey.MatchString)
	}
	e, err := sortVariables(append([]guestwire.EnvVar{{Key: "HOSTNAME", Value: cfg.Hostname}}, cfg.Env...), run.IsImageVariable)
	e.image = true
	return e, err
}

func sortVariables(vars []guestwire.EnvVar, validName func(string) bool) (Environment, error) {
	e := Environment{system: map[string]string{}, users: map[string]map[string]string{}, Services: map[string]map[string]string{}}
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
			putVariable(e.Services, name, v)
		default:
			return e, fmt.Errorf("environment: bad scope %q of %s", v.Scope, v.Key)
		}
	}
	return e, nil
}

func putVariable(m map[string]map[string]string, name string, v guestwire.EnvVar) {
	if m[name] == nil {
		m[name] = map[string]string{}
	}
	m[name][v.Key] = v.Value
}

// ForUser returns the environment for acc: the system scope, the user's, then extra ("K=V").
func (e Environment) ForUser(acc Account, extra ...string) []string {
	out := map[string]string{
		"PATH": DefaultPath, "HOME": acc.Home, "USER": acc.Name, "LOGNAME": acc.Name,
		"SHELL": acc.Shell, "LANG": "C.UTF-8",
	}
	if e.image {
		out = map[string]string{"PATH": DefaultPath, "HOME": acc.Home}
	}
	maps.Copy(out, e.system)
	maps.Copy(out, e.users[acc.Name])
	for _, kv := range extra {
		if k, v, ok := strings.Cut(kv, "="); ok {
			out[k] = v
		}
	}
	return EnvList(out)
}

// ForEntrypoint is ForUser plus the entrypoint's service scopes, and then secrets ("K=V").
func (e Environment) ForEntrypoint(acc Account, cfg guestwire.Config, secrets ...string) []string {
	return e.ForUser(acc, append(e.programVariables(cfg), secrets...)...)
}

// programVariables are the entrypoint's variables beyond those of its user, without secrets.
func (e Environment) programVariables(cfg guestwire.Config) []string {
	extra := []string{
		"FORMATION_INSTANCE=" + cfg.Instance, "FORMATION_NAME=" + cfg.Name,
		fmt.Sprintf("FORMATION_SLOT=%d", cfg.Slot),
	}
	for _, name := range []string{"entrypoint", cfg.Name} {
		extra = append(extra, EnvList(e.Services[name])...)
	}
	return extra
}

// LookupVariable returns the value of a variable in a list of "K=V", or "".
func LookupVariable(env []string, name string) string {
	for _, kv := range env {
		if value, ok := strings.CutPrefix(kv, name+"="); ok {
			return value
		}
	}
	return ""
}

// EnvList returns variables as a sorted list of "K=V".
func EnvList(m map[string]string) []string {
	out := make([]string, 0, len(m))
	for k, v := range m {
		out = append(out, k+"="+v)
	}
	slices.Sort(out)
	return out
}

// EnvironmentFile returns /etc/environment, which PAM reads for every session. The format has no
// escapes, so values with # or a line break are left to sshd and the profile.
func (e Environment) EnvironmentFile() string {
	can := maps.Clone(e.system)
	maps.DeleteFunc(can, func(_, v string) bool { return strings.Contains(v, "#") })
	return formatAssignments(can, func(v string) string { return `"` + v + `"` })
}

// DefaultsFile is /etc/default/NAME of a service, read by shells and systemd.
func (e Environment) DefaultsFile(service string) string {
	return formatAssignments(e.Services[service], shellword.Quote)
}

func formatAssignments(m map[string]string, quote func(string) string) string {
	var b strings.Builder
	for _, kv := range EnvList(m) {
		k, v, _ := strings.Cut(kv, "=")
		if !strings.Contains(v, "\n") {
			fmt.Fprintf(&b, "%s=%s\n", k, quote(v))
		}
	}
	return b.String()
}

// ProfileScript returns the script that sets system and user variables in login shells.
func (e Environment) ProfileScript() string {
	var b strings.Builder
	b.WriteString("# Written at each boot from the pack's ENV.\n")
	export := func(indent string, m map[string]string) {
		for _, kv := range EnvList(m) {
			k, v, _ := strings.Cut(kv, "=")
			fmt.Fprintf(&b, "%sexport %s=%s\n", indent, k, shellword.Quote(v))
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
