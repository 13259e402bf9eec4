package formfile

import (
	"cmp"
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/formthefog/formation/store/run"
)

// runAs is a Dockerfile-style USER, which selects the account for the commands after it.
type runAs struct {
	name  string
	pos   Pos
	steps int // number of steps before it
}

// parseRunAsUser handles USER name[:group], by name or number. It returns false for key:value.
func (p *parser) parseRunAsUser(in *instr, w word) bool {
	name, group, grouped := strings.Cut(w.text, ":")
	if slices.Contains(userKeys, name) || grouped && name != group && keySynonyms[name] != "" {
		return false
	}
	if strings.Contains(w.text, "$") {
		ws, ok := p.splitWords(in.line, in.args, wordSyntax{vars: p.variablesIn("system"), keepUnset: true})
		if !ok {
			return true
		}
		w = ws[0]
		name, _, _ = strings.Cut(w.text, ":")
	}
	if (run.Settings{User: w.text}).Check() != nil {
		return false
	}
	if meant := suggestUserKey(name); grouped && name != group && meant != "" {
		p.warnf(in.posAt(w.off), "USER %s runs programs as the user %s, with the group %s%s", w.text, name, group, meant)
	}
	p.file.User, p.file.UserPos = w.text, in.posAt(w.off)
	switch w.text {
	case "root", "0", "root:root", "0:0", "root:0", "0:root":
		p.file.User = ""
	}
	p.runsAs = append(p.runsAs, runAs{name, p.file.UserPos, len(p.file.Steps)})
	return true
}

// baseAccounts are the accounts of the default base that programs may run as.
var baseAccounts = []string{
	"root", "daemon", "bin", "sys", "sync", "games", "man", "lp", "mail", "news", "uucp", "proxy", "www-data", "backup", "list", "irc",
	"_apt", "nobody", "messagebus", "sshd", "systemd-network", "systemd-resolve", "systemd-timesync", "polkitd",
}

// checkRunAs warns about a USER whose account no earlier instruction can have created. The builder
// makes the exact check.
func (p *parser) checkRunAs() {
	var told []string
	for _, r := range p.runsAs {
		numeric := r.name[0] >= '0' && r.name[0] <= '9'
		made := slices.ContainsFunc(p.file.Steps[:r.steps], func(s Step) bool { return s.Op == OpRun || s.Op == OpInstall || s.Op == OpCopy }) ||
			slices.ContainsFunc(p.file.Users, func(u User) bool { return u.Username == r.name })
		if !numeric && !made && p.file.From == DefaultFrom && !slices.Contains(append(told, baseAccounts...), r.name) {
			told = append(told, r.name)
			p.warnf(r.pos, "USER %s: nothing before this line creates the account; INSTALL its package or RUN useradd --system %s above it, or write USER username:%s to create a login account",
				r.name, r.name, r.name)
		}
	}
}

// formatExecForm formats argv as a JSON array for a hint. A long argv yields a placeholder.
func formatExecForm(argv []string) string {
	var b strings.Builder
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(argv); err != nil || b.Len() > 1000 {
		return `["program", "argument"]`
	}
	return strings.ReplaceAll(strings.TrimSpace(b.String()), `","`, `", "`)
}

// splitLooseList reads an exec form with wrong or missing quotes, such as ['python3', app.py]. It
// returns nil for any other text.
func splitLooseList(text string) []string {
	text = strings.TrimSpace(text)
	if !strings.HasPrefix(text, "[") {
		return nil
	}
	text = strings.TrimSuffix(text[1:], "]")
	var out []string
	for text = strings.TrimSpace(text); text != ""; text = strings.TrimSpace(text) {
		closing := ","
		for _, q := range []string{`""`, `''`, "“”", "„“", "‘’", "””"} {
			open, end := string([]rune(q)[0]), string([]rune(q)[1])
			if strings.HasPrefix(text, open) {
				text, closing = text[len(open):], end
				break
			}
		}
		w, rest, found := strings.Cut(text, closing)
		if closing != "," {
			if !found {
				return nil
			}
			rest = strings.TrimLeftFunc(rest, unicode.IsSpace)
			if rest != "" && rest[0] != ',' {
				return nil
			}
			rest = strings.TrimPrefix(rest, ",")
		} else {
			w = strings.TrimSpace(w)
		}
		if w == "" {
			return nil
		}
		out, text = append(out, w), rest
	}
	return out
}

// suggestEnvPair rewrites a Dockerfile's ENV KEY some words as KEY="some words", or returns "".
func suggestEnvPair(in *instr, ws []word) string {
	if len(ws) < 2 || !envKey.MatchString(ws[0].text) {
		return ""
	}
	key, values := ws[0].text, ws[1:]
	switch first := values[0]; {
	case first.text == "=" && len(values) == 1:
		return ""
	case first.text == "=": // KEY = value
		values = values[1:]
	case strings.HasPrefix(first.raw, "="): // KEY =value
		first.raw, first.off = first.raw[1:], first.off+1
		values = append([]word{first}, values[1:]...)
	}
	raws := make([]string, len(values))
	for i, w := range values {
		raws[i] = w.raw
		if i > 0 && nextPair.MatchString(w.raw) {
			return "" // KEY words OTHER=value
		}
	}
	last := values[len(values)-1]
	text := in.text[values[0].off : last.off+len(last.raw)]
	switch {
	case len(text) > 500:
		return ""
	case len(values) == 1:
		return key + "=" + text
	case strings.ContainsAny(text, "\"'\\\n"):
		return key + "=" + strings.Join(raws, `\ `)
	}
	return key + `="` + text + `"`
}

var hereDoc = regexp.MustCompile(`<<-?\s*["']?([A-Za-z_][A-Za-z0-9_]*)["']?`)

// findHereDocs maps the index of each line that starts a here-document to that of its last line.
func findHereDocs(lines []line) map[int]int {
	last := map[string]int{}
	for i := range lines {
		if t := strings.TrimSpace(lines[i].text); len(t) < 100 {
			last[t] = i
		}
	}
	out := map[int]int{}
	for i := range lines {
		name, _, _ := strings.Cut(strings.ToUpper(lines[i].text[:min(5, len(lines[i].text))]), " ")
		if name != "RUN" && name != "COPY" {
			continue
		}
		if m := hereDoc.FindStringSubmatch(lines[i].text); m != nil && last[m[1]] > i {
			out[i] = last[m[1]]
		}
	}
	return out
}

// normalizeSpaces replaces non-ASCII spaces outside quotes with plain ones. Web pages and word
// processors put no-break spaces into commands, and a shell does not split at them.
func (p *parser) normalizeSpaces(in *instr, off int, text string) string {
	var b strings.Builder
	quote := rune(0)
	escaped, changed := false, false
	for i, r := range text {
		switch {
		case escaped:
			escaped = false
		case r == '\\' && quote != '\'':
			escaped = true
		case quote != 0:
			if r == quote {
				quote = 0
			}
		case r == '\'' || r == '"':
			quote = r
		case r > unicode.MaxASCII && unicode.IsSpace(r):
			if !changed {
				p.warnf(in.posAt(off+i), "a no-break space is read as a plain space; quote it to keep it")
			}
			r, changed = ' ', true
		}
		b.WriteRune(r)
	}
	if !changed {
		return text
	}
	return b.String()
}

var systemctl = regexp.MustCompile(`(^|[\s;&|(/])systemctl\s`)

// checkInit selects systemd for a VM without an entrypoint, so that the services of its packages
// run. It warns if the file uses systemctl without systemd.
func (p *parser) checkInit() {
	if !p.file.InitWritten && len(p.file.Entrypoint) == 0 && p.image == nil {
		p.file.Init = Systemd
	}
	if p.file.Init != DefaultInit {
		return
	}
	says := func(pos Pos) {
		p.warnf(pos, "without INIT systemd only the ENTRYPOINT runs, and systemctl starts nothing")
	}
	for _, s := range p.file.Steps {
		if s.Op == OpRun && systemctl.MatchString(strings.Join(s.Run, " ")) {
			says(s.Pos)
			return
		}
	}
	if systemctl.MatchString(strings.Join(p.file.Entrypoint, " ")) {
		says(cmp.Or(p.seen["ENTRYPOINT"], p.file.FromPos))
	}
}
