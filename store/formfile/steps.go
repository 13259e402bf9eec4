package formfile

import (
	"cmp"
	"encoding/json"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/formthefog/formation/internal/lists"
)

var (
	// Debian policy 5.6.1, with an optional architecture, version or release.
	packageName = regexp.MustCompile(`^[a-z0-9][a-z0-9+.-]+(:[a-z0-9-]+)?([=/][A-Za-z0-9.+:~-]+)?$`)
	envKey      = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)
	octalMode   = regexp.MustCompile(`^[0-7]{3,4}$`)
	ownerName   = regexp.MustCompile(`^([a-z_][a-z0-9_-]{0,31}|[0-9]{1,9})(:([a-z_][a-z0-9_-]{0,31}|[0-9]{1,9}))?$`)
	secretLike  = regexp.MustCompile(`(?i)(PASSWORD|PASSWD|SECRET|TOKEN|API_?KEY|PRIVATE_?KEY)`)
)

// addStep appends a step with the current WORKDIR, environment and user.
func (p *parser) addStep(in *instr, s Step) {
	if s.Op != OpEnv {
		if p.steps++; p.steps > MaxSteps {
			p.errorf(in.startPos(), "more than %d steps", MaxSteps).hint("join RUN commands with && and INSTALL packages on one line")
			return
		}
	}
	s.Pos = in.startPos()
	s.Text = in.name + " " + in.argText()
	if s.Op == OpInstall {
		s.Text = in.name + " " + strings.Join(s.Install, " ")
	}
	s.Workdir = cmp.Or(p.workdir, DefaultWorkdir)
	s.Env = slices.Clip(p.sysEnv)
	s.User, s.UserPos = p.file.User, p.file.UserPos
	p.file.Steps = append(p.file.Steps, s)
}

// leadingOptions reads the initial arguments that begin with --, and returns the offset of the
// rest. It leaves the rest unsplit, because that may be a shell command.
func (p *parser) leadingOptions(in *instr) (opts []word, off int, ok bool) {
	return p.leadingOptionsAs(in, wordSyntax{})
}

func (p *parser) leadingOptionsAs(in *instr, how wordSyntax) (opts []word, off int, ok bool) {
	off = in.args
	for strings.HasPrefix(in.text[off:], "--") {
		w, end, ok := p.scanWord(in.line, off, how)
		if !ok {
			return nil, 0, false
		}
		opts = append(opts, w)
		off = end + len(in.text[end:]) - len(strings.TrimLeftFunc(in.text[end:], unicode.IsSpace))
	}
	return opts, off, true
}

// parseOptions checks the --name=value words of leadingOptions against known, and returns them by name.
func (p *parser) parseOptions(in *instr, ws []word, known ...string) (opts map[string]word, ok bool) {
	opts, ok = map[string]word{}, true
	for _, w := range ws {
		if p.hasMaxErrors() {
			break
		}
		name, value, has := strings.Cut(w.text[2:], "=")
		pos := in.posAt(w.off)
		switch {
		case !slices.Contains(known, name):
			dashed := lists.Map(known, func(name string) string { return "--" + name })
			p.errorf(pos, "%s has no option %s%s", in.name, quoteShort("--"+name), DidYouMean("--"+name, dashed)).
				hint("%s takes %s", in.name, strings.Join(dashed, ", "))
			ok = false
		case !has || value == "":
			p.errorf(pos, "--%s needs a value", name).hint("--%s=…", name)
			ok = false
		default:
			if _, twice := opts[name]; twice {
				p.errorf(pos, "--%s is given twice", name)
				ok = false
			}
			v := w.dropPrefix(len("--" + name + "="))
			if strings.HasPrefix(v.raw, `"`) || strings.HasPrefix(v.raw, "'") {
				v.off++ // point inside the quotes
			}
			opts[name] = v
		}
	}
	return opts, ok
}

func (p *parser) parseCopy(in *instr) {
	given, off, ok := p.leadingOptions(in)
	if !ok {
		return
	}
	ws, ok := p.copyWords(in, off)
	if !ok {
		return
	}
	opts, ok := p.parseOptions(in, given, "chown", "chmod")
	c := &Copy{}
	if w, has := opts["chown"]; has {
		c.Chown, c.ChownPos = w.text, in.posAt(w.off)
		if !ownerName.MatchString(w.text) {
			p.errorf(in.posAt(w.off), "--chown=%s is not user or user:group", quoteShort(w.text)).hint("--chown=bigdog:bigdog")
			ok = false
		}
	}
	if w, has := opts["chmod"]; has {
		mode, err := strconv.ParseUint(w.text, 8, 12)
		if err != nil || !octalMode.MatchString(w.text) {
			p.errorf(in.posAt(w.off), "--chmod=%s is not an octal mode", quoteShort(w.text)).hint("--chmod=755")
			ok = false
		}
		m := uint32(mode)
		c.Chmod = &m
	}
	if len(ws) < 2 {
		p.errorf(in.startPos(), "COPY needs a source and a destination").hint("COPY ./src /app/")
		return
	}
	srcs, dest := ws[:len(ws)-1], ws[len(ws)-1]
	if len(srcs) > MaxSources {
		p.errorf(in.startPos(), "more than %d sources", MaxSources).hint("copy a directory, or use a glob")
		return
	}
	for _, w := range srcs {
		s, good := p.copySource(in, w)
		ok = ok && good
		c.Sources = append(c.Sources, s)
	}
	if dest.text == "" {
		p.errorf(in.posAt(dest.off), "the destination of COPY is empty")
		return
	}
	if !ok {
		return
	}
	c.DestIsDir = strings.HasSuffix(dest.text, "/") || path.Base(dest.text) == "." || path.Base(dest.text) == ".." || len(srcs) > 1
	c.Dest = dest.text
	if !path.IsAbs(c.Dest) {
		c.Dest = path.Join("/", p.workdir, c.Dest)
	}
	c.Dest = path.Clean(c.Dest)
	if d := Volatile(c.Dest); d != "" {
		p.errorf(in.posAt(dest.off), "COPY to %s: %s is empty whenever the instance starts", quoteShort(c.Dest), d).hint("copy to another folder, such as /app")
		return
	}
	p.addStep(in, Step{Op: OpCopy, Copy: c, Words: lists.Map(ws, func(w word) Pos { return in.posAt(w.off) })})
}

// copyWords returns the sources and the destination. As in a Dockerfile, they may be a JSON array,
// for names with spaces. Other text that starts with [ is a glob.
func (p *parser) copyWords(in *instr, off int) ([]word, bool) {
	var list []string
	text := strings.TrimRightFunc(in.text[off:], unicode.IsSpace)
	if strings.HasPrefix(text, "[") && json.Unmarshal([]byte(text), &list) == nil && indexOfNull(text) < 0 {
		if len(list) > MaxWords {
			p.errorf(in.posAt(off), "an instruction of more than %d words", MaxWords)
			return nil, false
		}
		ws := make([]word, len(list))
		dec := json.NewDecoder(strings.NewReader(text))
		for i := -1; i < len(list); i++ { // the bracket is a token, too
			before := int(dec.InputOffset())
			if _, err := dec.Token(); err != nil {
				break // cannot happen after Unmarshal succeeded
			}
			if i >= 0 && i < len(list) {
				at := off + before + strings.IndexByte(text[before:], '"') + 1
				ws[i] = word{text: list[i], raw: in.text[at:], off: at}
			}
		}
		return ws, true
	}
	return p.splitWords(in.line, off, wordSyntax{vars: p.variablesIn("system"), keepUnset: true, globs: true})
}

// copySource checks one source: relative, inside the context, a valid glob.
func (p *parser) copySource(in *instr, w word) (string, bool) {
	pos := in.posAt(w.off)
	clean := path.Clean(w.text)
	switch {
	case w.text == "":
		p.errorf(pos, "a source of COPY is empty")
	case strings.Contains(w.text, "://"):
		p.errorf(pos, "COPY can copy only files of the build context, not %s", quoteShort(w.text)).hint("download with RUN")
	case path.IsAbs(w.text):
		p.errorf(pos, "COPY %s: the source is outside the context", quoteShort(w.text)).hint("sources are relative to the directory that is built")
	case clean == ".." || strings.HasPrefix(clean, "../"):
		p.errorf(pos, "COPY %s: the source leaves the context", quoteShort(w.text)).hint("move the file below the directory that is built")
	default:
		if _, err := path.Match(clean, ""); err != nil {
			p.errorf(pos, "COPY %s: malformed glob", quoteShort(w.text)).hint(`close the [, or write \[ for the character`)
			return "", false
		}
		return clean, true
	}
	return "", false
}

func (p *parser) parseInstall(in *instr) {
	ws, ok := p.splitWords(in.line, in.args, wordSyntax{})
	if !ok {
		return
	}
	if len(ws) > MaxPackages {
		p.errorf(in.startPos(), "more than %d packages", MaxPackages)
		return
	}
	var pkgs []string
	var at []Pos
	for _, w := range ws {
		if !packageName.MatchString(w.text) || len(w.text) > 256 {
			n := p.errorf(in.posAt(w.off), "%s is not a package name", quoteShort(w.text))
			if strings.HasPrefix(w.text, "-") {
				n.hint("INSTALL takes no options; it omits recommended packages and answers questions with their defaults")
			} else if l := strings.ToLower(w.text); packageName.MatchString(l) {
				n.hint("INSTALL %s", l)
			}
			ok = false
			continue
		}
		if hasAptOperator(w.text) {
			p.errorf(in.posAt(w.off), "%s: apt reads a trailing - or + as an order to remove or install", quoteShort(w.text)).
				hint("INSTALL %s", strings.TrimRight(w.text, "+-"))
			ok = false
			continue
		}
		if !slices.Contains(pkgs, w.text) {
			pkgs, at = append(pkgs, w.text), append(at, in.posAt(w.off))
		}
	}
	if ok {
		p.addStep(in, Step{Op: OpInstall, Install: pkgs, Words: at})
	}
}

// hasAptOperator reports whether apt may read the end of s as "remove" or "install". Names such as
// g++ are safe: apt looks them up first, and the builder checks that they exist.
func hasAptOperator(s string) bool {
	plain := !strings.ContainsAny(s, ":=/")
	return strings.HasSuffix(s, "-") || strings.HasSuffix(s, "+") && !(plain && strings.HasSuffix(s, "++"))
}

func (p *parser) parseRun(in *instr) {
	if len(in.argText()) > MaxRunBytes {
		p.errorf(in.startPos(), "RUN is longer than %d bytes", MaxRunBytes).hint("COPY a script and RUN it")
		return
	}
	mounts, off, ok := p.parseMounts(in)
	if !ok {
		return
	}
	if off == len(in.text) {
		p.errorf(in.startPos(), "RUN needs a command after its options").hint(mountUsage)
		return
	}
	if argv, ok := p.parseCommand(in, off, false); ok {
		p.addStep(in, Step{Op: OpRun, Run: argv, Mounts: mounts})
	}
}

func (p *parser) parseWorkdir(in *instr) {
	w, ok := p.singleWordAs(in, wordSyntax{vars: p.variablesIn("system"), keepUnset: true})
	if !ok {
		return
	}
	pos := in.posAt(w.off)
	switch {
	case !path.IsAbs(w.text):
		p.errorf(pos, "WORKDIR %s is not an absolute path", quoteShort(w.text)).hint("WORKDIR %s", path.Join("/", p.workdir, w.text))
		return
	case slices.Contains(strings.Split(w.text, "/"), ".."):
		p.errorf(pos, "WORKDIR %s contains ..", quoteShort(w.text)).hint("WORKDIR %s", path.Clean(w.text))
		return
	case len(w.text) > MaxValueBytes:
		p.errorf(pos, "WORKDIR is longer than %d bytes", MaxValueBytes)
		return
	}
	p.workdir, p.workdirPos = path.Clean(w.text), pos
	p.addStep(in, Step{Op: OpWorkdir, Words: []Pos{pos}})
}

func (p *parser) parseEnv(in *instr) {
	given, off, ok := p.leadingOptions(in)
	if !ok {
		return
	}
	opts, ok := p.parseOptions(in, given, "scope")
	if !ok {
		return
	}
	scope, at := "system", Pos{}
	if w, has := opts["scope"]; has {
		at = in.posAt(w.off)
		if scope, ok = p.parseScope(in, w); !ok {
			return
		}
	}
	ws, ok := p.splitWords(in.line, off, wordSyntax{vars: p.variablesIn(scope), pairs: true})
	if !ok {
		return
	}
	if len(ws) == 0 {
		p.errorf(in.startPos(), "ENV needs KEY=value").hint("ENV KEY=value")
		return
	}
	var vars []EnvVar
	for i, w := range ws {
		if p.hasMaxErrors() {
			return
		}
		key, value, has := strings.Cut(w.text, "=")
		pos := in.posAt(w.off)
		switch {
		case !has:
			n := p.errorf(pos, "ENV %s is not KEY=value", quoteShort(w.text))
			if i == 0 && strings.EqualFold(w.text, "export") && len(ws) > 1 {
				n.hint("ENV %s", strings.TrimSpace(in.text[ws[1].off:]))
				return // any other error shows after this one is fixed
			} else if old := suggestEnvPair(in, ws); i == 0 && old != "" {
				n.hint("ENV %s%s", in.text[in.args:w.off], old)
				return
			}
			n.hint(`a value with spaces needs double quotes: ENV KEY="some words"`)
		case !envKey.MatchString(key):
			p.errorf(pos, "ENV %s: the key must be letters, digits and _, and not start with a digit", quoteShort(key))
		case len(key) > 255 || len(value) > MaxValueBytes:
			p.errorf(pos, "ENV %s is longer than %d bytes", quoteShort(key), MaxValueBytes)
		default:
			vars = append(vars, EnvVar{scope, key, value, at})
			if value != "" && secretLike.MatchString(key) {
				p.warnf(pos, "ENV %s looks like a secret, and everybody who gets the pack can read it: use form secret set", key)
			}
		}
	}
	p.addEnv(in, vars)
}

// maxEnvBytes keeps the environment well below the size limit of a pack's root node.
const maxEnvBytes = 32 << 10

func (p *parser) addEnv(in *instr, vars []EnvVar) {
	for _, v := range vars {
		p.envBytes += len(v.Key) + len(v.Value)
	}
	if len(p.file.Env)+len(vars) > MaxEnv {
		p.errorf(in.startPos(), "more than %d variables", MaxEnv)
		return
	}
	if p.envBytes > maxEnvBytes {
		p.errorf(in.startPos(), "the environment is larger than %d bytes", maxEnvBytes).hint("put it in a file and COPY it")
		return
	}
	p.file.Env = append(p.file.Env, vars...)
	for _, v := range vars {
		if v.Scope == "system" {
			p.sysEnv = append(p.sysEnv, v)
		}
	}
	if len(vars) > 0 {
		p.addStep(in, Step{Op: OpEnv})
	}
}

func (p *parser) parseScope(in *instr, w word) (string, bool) {
	kind, name, named := strings.Cut(w.text, ":")
	kinds := []string{"system", "user", "service"}
	switch {
	case kind == "system" && !named:
		return kind, true
	case (kind == "user" || kind == "service") && userName.MatchString(name):
		return w.text, true
	case kind == "user" || kind == "service":
		p.errorf(in.posAt(w.off), "--scope=%s needs a name", kind).hint("--scope=%s:NAME", kind)
	default:
		p.errorf(in.posAt(w.off), "unknown scope %s%s", quoteShort(w.text), DidYouMean(kind, kinds)).hint("system, user:NAME or service:NAME")
	}
	return "", false
}

// maxLabelBytes keeps the labels well below the size limit of a pack's root node.
const maxLabelBytes = 8 << 10

func (p *parser) parseLabel(in *instr) {
	ws, ok := p.splitWords(in.line, in.args, wordSyntax{vars: p.variablesIn("system"), pairs: true})
	if !ok {
		return
	}
	for _, w := range ws {
		if p.hasMaxErrors() {
			return
		}
		key, value, has := strings.Cut(w.text, "=")
		pos := in.posAt(w.off)
		switch {
		case !has:
			n := p.errorf(pos, "LABEL %s is not key=value", quoteShort(w.text))
			if rest := strings.TrimSpace(in.text[w.off+len(w.raw):]); rest != "" && len(rest) < 500 && !strings.ContainsAny(rest, "=\"\\") {
				n.hint(`LABEL %s="%s"`, w.text, rest) // the syntax of old Dockerfiles
			} else {
				n.hint(`a value with spaces needs double quotes: LABEL key="some words"`)
			}
			return // the next words may belong to its value
		case key == "" || len(key) > 255 || strings.ContainsFunc(key, func(r rune) bool { return unicode.IsSpace(r) || !unicode.IsPrint(r) }):
			p.errorf(pos, "the key of LABEL %s must have 1 to 255 characters, and no spaces", quoteShort(w.text)).hint("LABEL version=1.2")
			return
		}
		p.labelBytes += len(key) + len(value)
		i := slices.IndexFunc(p.file.Labels, func(l Label) bool { return l.Key == key })
		switch {
		case p.labelBytes > maxLabelBytes:
			p.errorf(pos, "all labels together are larger than %d bytes", maxLabelBytes).hint("put it in a file and COPY it")
			return
		case i >= 0:
			p.file.Labels[i].Value = value
		case len(p.file.Labels) == MaxLabels:
			p.errorf(pos, "more than %d labels", MaxLabels)
			return
		default:
			p.file.Labels = append(p.file.Labels, Label{key, value})
		}
	}
}
