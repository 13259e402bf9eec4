package compose

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/formthefog/formation/store/run"
)

// unlimitedFiles stands for nofile: -1, which Linux refuses. It is the limit of a service without the key.
const unlimitedFiles = 1 << 20

// translateLimits reads a service's ulimits, umask, group_add, stdin_open and tty.
func (t *translator) translateLimits(s *Service) {
	c, y := s.config, &s.settings
	for _, name := range sortedKeys(c.Ulimits) {
		written := cmp.Or(c.Ulimits[name], &types.UlimitsConfig{})
		u := run.Ulimit{Name: name, Soft: int64(cmp.Or(written.Single, written.Soft)), Hard: int64(cmp.Or(written.Single, written.Hard))}
		if name == "nofile" && u.Hard == run.Unlimited {
			u.Hard = max(u.Soft, unlimitedFiles)
			if u.Soft == run.Unlimited {
				u.Soft = u.Hard
			}
		}
		t.checkSettings(s.key("ulimits", name), run.Settings{Ulimits: []run.Ulimit{u}})
		y.Ulimits = append(y.Ulimits, u)
	}
	if c.Umask != nil {
		y.Umask = fmt.Sprintf("%04o", *c.Umask)
		t.checkSettings(s.key("umask"), run.Settings{Umask: y.Umask})
	}
	y.Groups = c.GroupAdd
	t.checkSettings(s.key("group_add"), run.Settings{Groups: y.Groups})
	if c.Tty {
		y.Input = run.InputTerminal
	} else if c.StdinOpen {
		y.Input = run.InputOpen
	}
}

func (t *translator) translateStopHooks(s *Service) {
	for _, written := range s.config.PreStop {
		h := run.Hook{Command: written.Command, User: written.User, Workdir: written.WorkingDir}
		h.Env = written.Environment.Resolve(t.project.Environment.Resolve).ToMapping().Values()
		s.settings.StopHooks = append(s.settings.StopHooks, h)
	}
	t.checkSettings(s.key("pre_stop"), run.Settings{StopHooks: s.settings.StopHooks})
}

// translateHostname reads hostname and domainname. A program may name its data after its host, as RabbitMQ does. So a
// service that has run under its instance's name keeps that name, until the file has once confirmed it.
func (t *translator) translateHostname(s *Service) {
	name, at := s.config.Hostname, s.key("hostname")
	if name != "" && !run.IsHostname(name) {
		t.addFinding(Refusal, at, "%.80q is not a host name; use at most 64 letters, digits, dots, - and _", name)
		return
	}
	t.checkSettings(s.key("domainname"), run.Settings{DomainName: s.config.DomainName})
	if name != "" && name != s.Instance && t.mayHaveDataOfItsName(s) {
		t.addFinding(Warning, at, "the host keeps the name %s, because the service's data may be named after it; "+
			"to rename it, run form up once with hostname: %[1]s, and then with hostname: %s", s.Instance, name)
		return
	}
	s.settings.OwnHostname, s.settings.DomainName = name, s.config.DomainName
}

// mayHaveDataOfItsName reports whether the service runs under its instance's name, and has either volumes or
// the name of its hostname key already. In the second case, it has run with this key and may have files on its disk.
func (t *translator) mayHaveDataOfItsName(s *Service) bool {
	vm, isPresent := t.previous[s.stored.instance]
	if !isPresent || s.stored.run.OwnHostname != "" {
		return false
	}
	name := strings.ToLower(s.config.Hostname)
	return len(s.stored.run.Volumes) > 0 || name == strings.ToLower(s.Name) || slices.Contains(vm.Aliases, run.Alias{Name: name, Instance: s.Instance})
}
