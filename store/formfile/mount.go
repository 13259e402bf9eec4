package formfile

import (
	"cmp"
	"math"
	"path"
	"slices"
	"strconv"
	"strings"
)

// mountKeys are the keys that each type of mount accepts, apart from "type".
var mountKeys = map[string][]string{
	MountBind:   {"target", "source", "ro", "rw"},
	MountCache:  {"target", "id", "sharing", "ro", "rw", "uid", "gid", "mode"},
	MountSecret: {"target", "id", "env", "required", "uid", "gid", "mode"},
	MountTmpfs:  {"target"},
}

var mountSynonyms = map[string]string{"dst": "target", "destination": "target", "src": "source", "readonly": "ro", "readwrite": "rw"}

const mountUsage = "RUN --mount=type=cache,target=/root/.cache make"

// parseMounts reads the options of a RUN. The command begins at off.
func (p *parser) parseMounts(in *instr) (mounts []Mount, off int, ok bool) {
	given, off, ok := p.leadingOptionsAs(in, wordSyntax{vars: p.variablesIn("system"), keepUnset: true})
	if len(given) > MaxMounts {
		p.errorf(in.startPos(), "RUN has more than %d options", MaxMounts)
		return nil, 0, false
	}
	errs := p.errorCount
	for _, w := range given {
		pos := in.posAt(w.off)
		switch name, value, _ := strings.Cut(w.text, "="); {
		case name != "--mount":
			p.errorf(pos, "RUN has no option %s%s", quoteShort(name), DidYouMean(name, []string{"--mount"})).
				hint("RUN accepts only --mount; a step always has network access")
		case value == "" || len(value) > MaxValueBytes:
			p.errorf(pos, "--mount needs a value of at most %d bytes", MaxValueBytes).hint(mountUsage)
		default:
			m := p.parseMount(pos, value)
			if m.Target != "" && slices.ContainsFunc(mounts, func(o Mount) bool { return o.Target == m.Target }) {
				p.errorf(pos, "two mounts have the target %s", quoteShort(m.Target))
			}
			mounts = append(mounts, m)
		}
	}
	return mounts, off, ok && p.errorCount == errs
}

// parseMount reads the value of one --mount, with the defaults of a Dockerfile.
func (p *parser) parseMount(pos Pos, text string) Mount {
	m := Mount{Pos: pos, Type: MountBind}
	fields := strings.Split(text, ",")
	for _, field := range fields {
		if kind, is := strings.CutPrefix(strings.ToLower(field), "type="); is {
			m.Type = kind
		}
	}
	switch m.Type {
	case MountBind:
		m.Source, m.ReadOnly = ".", true
	case MountCache:
		m.Mode = 0o755
	case MountSecret:
		m.Mode = 0o400
	case MountTmpfs:
	default:
		p.errorf(pos, "--mount cannot have the type %s", quoteShort(m.Type)).hint("one of bind, cache, secret, tmpfs")
		return m
	}
	errs := p.errorCount
	seen := map[string]bool{}
	for _, field := range fields {
		key, value, _ := strings.Cut(field, "=")
		key = strings.ToLower(key)
		switch key = cmp.Or(mountSynonyms[key], key); {
		case seen[key]:
			p.errorf(pos, "--mount has %s twice", key)
		case key == "from":
			p.errorf(pos, "--mount does not support from, because a Formfile has no stages").hint("keep the stages in a Dockerfile, and write FROM ./Dockerfile")
		case key != "type" && !slices.Contains(mountKeys[m.Type], key):
			p.errorf(pos, "a %s mount has no key %s%s", m.Type, quoteShort(key), DidYouMean(key, mountKeys[m.Type])).
				hint("one of %s", strings.Join(mountKeys[m.Type], ", "))
		default:
			p.setMountKey(&m, key, value)
		}
		seen[key] = true
		if p.errorCount > errs {
			return m
		}
	}
	p.completeMount(&m)
	return m
}

func (p *parser) setMountKey(m *Mount, key, value string) {
	refuse := func(want string) { p.errorf(m.Pos, "--mount: %s must be %s, not %s", key, want, quoteShort(value)) }
	switch key {
	case "target":
		m.Target = value
	case "id":
		m.ID = value
	case "source":
		// As in a Dockerfile, / is the root of the context.
		if m.Source = path.Clean(strings.TrimLeft(value, "/")); m.Source == ".." || strings.HasPrefix(m.Source, "../") {
			refuse("inside the context")
		}
	case "env":
		m.Env = value
		if !envKey.MatchString(value) {
			refuse("the name of a variable")
		}
	case "sharing": // the steps of a build run one at a time
		if !slices.Contains([]string{"shared", "private", "locked"}, value) {
			refuse("shared, private or locked")
		}
	case "uid":
		m.UID, _ = p.intInRange(m.Pos, "--mount: uid", value, 0, math.MaxInt32)
	case "gid":
		m.GID, _ = p.intInRange(m.Pos, "--mount: gid", value, 0, math.MaxInt32)
	case "mode":
		mode, err := strconv.ParseUint(value, 8, 12)
		m.Mode = uint32(mode)
		if err != nil {
			refuse("an octal mode")
		}
	case "ro", "rw", "required":
		switch on, err := strconv.ParseBool(cmp.Or(value, "true")); {
		case err != nil:
			refuse("true or false")
		case key == "required":
			m.Required = on
		default:
			m.ReadOnly = on == (key == "ro")
		}
	}
}

// completeMount derives the target and the ID from each other.
func (p *parser) completeMount(m *Mount) {
	if m.Type == MountSecret {
		switch {
		case m.ID == "" && m.Target == "":
			p.errorf(m.Pos, "a secret mount needs an id").hint("RUN --mount=type=secret,id=token cat /run/secrets/token")
			return
		case m.ID == "":
			m.ID = path.Base(m.Target)
		case m.Target == "" && m.Env != "":
			return
		case m.Target == "":
			m.Target = "/run/secrets/" + path.Base(m.ID)
		}
	}
	if m.Target == "" {
		p.errorf(m.Pos, "a %s mount needs a target", m.Type).hint(mountUsage)
		return
	}
	if !path.IsAbs(m.Target) {
		m.Target = path.Join("/", p.workdir, m.Target)
	}
	if m.Target = path.Clean(m.Target); m.Target == "/" {
		p.errorf(m.Pos, "the target of a mount cannot be /").hint(mountUsage)
	}
	if m.Type == MountCache {
		m.ID = cmp.Or(m.ID, m.Target)
	}
}
