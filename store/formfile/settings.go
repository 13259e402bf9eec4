package formfile

import (
	"encoding/json"
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

var (
	dnsLabel = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)
	cidText  = regexp.MustCompile(`^b[a-z2-7]{58,100}$`)
	gpuText  = regexp.MustCompile(`^([^:]+)(?::(.*))?$`)
)

func (p *parser) parseName(in *instr) {
	w, ok := p.singleWord(in)
	if !ok {
		return
	}
	if !dnsLabel.MatchString(w.text) {
		n := p.errorf(in.posAt(w.off), "NAME %s is not a DNS label: 1–63 characters of a–z, 0–9 and -, no - at either end", quoteShort(w.text))
		if s := NearestName(w.text); s != "" {
			n.hint("NAME %s", s)
		}
		return
	}
	p.file.Name = w.text
}

// NearestName returns the valid NAME that is closest to s, or "" if there is none.
func NearestName(s string) string {
	s = strings.Map(func(r rune) rune {
		switch {
		case r >= 'a' && r <= 'z', r >= '0' && r <= '9':
			return r
		case r >= 'A' && r <= 'Z':
			return r + 'a' - 'A'
		case strings.ContainsRune("-_. /", r):
			return '-'
		}
		return -1
	}, s)
	s = strings.Trim(s[:min(len(s), 63)], "-")
	if !dnsLabel.MatchString(s) {
		return ""
	}
	return s
}

func (p *parser) parseDescription(in *instr) {
	text := in.argText()
	if len(text) > MaxValueBytes {
		p.errorf(in.posAt(in.args), "DESCRIPTION is longer than %d bytes", MaxValueBytes)
		return
	}
	if len(text) > 1 && text[0] == '"' && text[len(text)-1] == '"' {
		text = text[1 : len(text)-1]
	}
	p.file.Description = text
}

// intInRange parses a decimal number and checks its range.
func (p *parser) intInRange(pos Pos, what, text string, least, most int) (int, bool) {
	n, err := strconv.ParseUint(text, 10, 31)
	if err != nil && !errors.Is(err, strconv.ErrRange) {
		p.errorf(pos, "%s must be a whole number from %d to %d, not %s", what, least, most, quoteShort(text))
		return 0, false
	}
	if err != nil || n < uint64(least) || n > uint64(most) {
		p.errorf(pos, "%s must be from %d to %d, not %s", what, least, most, text[:min(len(text), 30)])
		return 0, false
	}
	return int(n), true
}

var units = map[byte]uint64{'K': KiB, 'M': MiB, 'G': GiB, 'T': TiB}

// sizeArg parses a number with an optional unit letter, and returns bytes.
func (p *parser) sizeArg(in *instr, letters string, bare, least, most uint64, span string) (uint64, bool) {
	w, ok := p.singleWord(in)
	if !ok {
		return 0, false
	}
	return p.sizeOf(in, w, letters, bare, least, most, span)
}

func (p *parser) sizeOf(in *instr, w word, letters string, bare, least, most uint64, span string) (uint64, bool) {
	pos := in.posAt(w.off)
	digits, unit := w.text, bare
	if i := strings.IndexFunc(w.text, func(r rune) bool { return r < '0' || r > '9' }); i >= 0 {
		digits = w.text[:i]
		suffix := strings.ToUpper(w.text[i:])
		if digits == "" || len(suffix) != 1 || !strings.Contains(letters, suffix) {
			p.errorf(pos, "%s %s is not a size: a whole number, then nothing or one of %s", in.name, quoteShort(w.text), strings.Join(strings.Split(letters, ""), ", ")).
				hint("%s", instructions[in.name].usage)
			return 0, false
		}
		unit = units[suffix[0]]
	}
	n, err := strconv.ParseUint(digits, 10, 64)
	if err != nil || n > most/unit || n*unit < least {
		p.errorf(pos, "%s must be from %s, not %s", in.name, span, w.text[:min(len(w.text), 30)])
		return 0, false
	}
	if n*unit%MiB != 0 {
		p.errorf(pos, "%s must be a whole number of MiB, not %s", in.name, w.text)
		return 0, false
	}
	return n * unit, true
}

func (p *parser) parseGPU(in *instr) {
	w, ok := p.singleWord(in)
	if !ok {
		return
	}
	m := gpuText.FindStringSubmatch(w.text)
	if m == nil {
		p.errorf(in.posAt(w.off), "GPU %s is not MODEL or MODEL:COUNT", quoteShort(w.text)).hint("GPU H100:1")
		return
	}
	g := GPU{Model: strings.ToUpper(m[1]), Count: 1}
	if !slices.Contains(GPUModels, g.Model) {
		p.errorf(in.posAt(w.off), "unknown GPU model %s%s", quoteShort(m[1]), DidYouMean(m[1], GPUModels)).
			hint("one of %s", strings.Join(GPUModels, ", "))
		return
	}
	if strings.Contains(w.text, ":") {
		if g.Count, ok = p.intInRange(in.posAt(w.offsetAfter(len(m[1])+1)), "the number of GPUs", m[2], 1, MaxGPUCount); !ok {
			return
		}
	}
	for _, have := range p.file.GPUs {
		if have.Model == g.Model {
			p.errorf(in.posAt(w.off), "GPU %s is given twice", g.Model).hint("GPU %s:%d", g.Model, min(MaxGPUCount, have.Count+g.Count))
			return
		}
	}
	p.file.GPUs = append(p.file.GPUs, g)
}

func (p *parser) parseExpose(in *instr) {
	ws, ok := p.splitWords(in.line, in.args, wordSyntax{vars: p.variablesIn("system"), keepUnset: true})
	if !ok {
		return
	}
	if p.image != nil && len(ws) == 1 && strings.EqualFold(ws[0].text, "none") {
		p.exposeNone = true
		return
	}
	of := Port{}
	sticky := 0 // offset of the word "sticky"
	for ; len(ws) > 0; ws = ws[:len(ws)-1] {
		last := ws[len(ws)-1]
		if strings.EqualFold(last.text, "public") && !of.Public {
			of.Public = true
		} else if strings.EqualFold(last.text, "sticky") && !of.Sticky {
			of.Sticky, sticky = true, last.off
		} else {
			break
		}
	}
	if len(ws) == 0 {
		p.errorf(in.startPos(), "EXPOSE needs a port").hint("EXPOSE 8080/tcp public")
		return
	}
	if of.Sticky && !of.Public {
		p.errorf(in.posAt(sticky), "sticky needs a public port: it keeps each client of a site on one replica").hint("EXPOSE 8080/tcp public sticky")
		return
	}
	for _, w := range ws {
		if p.hasMaxErrors() {
			return
		}
		if strings.EqualFold(w.text, "public") {
			p.errorf(in.posAt(w.off), "write public once, after the ports that it applies to").hint("EXPOSE 8080/tcp public")
			continue
		}
		if strings.EqualFold(w.text, "sticky") {
			p.errorf(in.posAt(w.off), "write sticky once, after the ports that it applies to").hint("EXPOSE 8080/tcp public sticky")
			continue
		}
		p.exposePort(in, w, of)
	}
}

// sshPort is where the guest's own SSH server listens.
const sshPort = 22

// exposePort adds one port. of carries the Public and Sticky flags of the line.
func (p *parser) exposePort(in *instr, w word, of Port) {
	pos := in.posAt(w.off)
	num, proto, hasProto := strings.Cut(w.text, "/")
	if strings.Contains(num, ":") {
		p.errorf(pos, "EXPOSE %s: ports cannot be mapped; name only the port of the instance", quoteShort(w.text)).hint("EXPOSE 8080/tcp")
		return
	}
	if num != "" && strings.Trim(num, "0123456789") != "" && !hasProto {
		p.errorf(pos, "EXPOSE needs a port, optionally with /tcp or /udp and public, not %s%s", quoteShort(w.text), DidYouMean(w.text, []string{"public", "sticky"}))
		return
	}
	n, ok := p.intInRange(pos, "a port", num, 1, 65535)
	if !ok {
		return
	}
	if !hasProto {
		proto = "tcp"
	}
	proto = strings.ToLower(proto)
	if proto != "tcp" && proto != "udp" {
		p.errorf(in.posAt(w.offsetAfter(len(num)+1)), "unknown protocol %s%s", quoteShort(proto), DidYouMean(proto, []string{"tcp", "udp"})).hint("tcp or udp")
		return
	}
	if of.Sticky && proto == "udp" {
		p.errorf(pos, "sticky applies only to TCP ports, not to %d/udp", n).hint("expose the UDP port in a line of its own")
		return
	}
	for _, have := range p.file.Expose {
		if have.Port == n && have.Proto == proto {
			p.errorf(pos, "port %d/%s is exposed twice", n, proto)
			return
		}
	}
	if n == sshPort && proto == "tcp" && p.image == nil {
		if of.Public {
			p.warnf(pos, "port 22 is the VM's own SSH server, and public opens its login to everybody; run your server on another port, such as 2222")
		} else {
			p.warnf(pos, "port 22 is the VM's own SSH server; run your server on another port, such as 2222")
		}
	}
	if len(p.file.Expose) == MaxExpose {
		p.errorf(pos, "more than %d ports", MaxExpose)
		return
	}
	p.file.Expose = append(p.file.Expose, Port{n, proto, of.Public, of.Sticky})
}

func (p *parser) parseEntrypoint(in *instr) {
	argv, ok := p.parseCommand(in, in.args, true)
	if !ok {
		return
	}
	if len(argv) > MaxEntrypoint {
		p.errorf(in.posAt(in.args), "ENTRYPOINT has more than %d words", MaxEntrypoint)
		return
	}
	for _, a := range argv {
		if len(a) > MaxValueBytes {
			p.errorf(in.posAt(in.args), "a word of ENTRYPOINT is longer than %d bytes", MaxValueBytes)
			return
		}
	}
	p.file.Entrypoint = argv
}

// parseCommand parses the exec form (a JSON array of strings) or the shell form of a command that
// starts at off. If strict is set, text that starts with [ must be the exec form. Otherwise "[ -f x
// ] && y" is a shell command.
func (p *parser) parseCommand(in *instr, off int, strict bool) ([]string, bool) {
	text := strings.TrimRightFunc(in.text[off:], unicode.IsSpace)
	if !strings.HasPrefix(text, "[") {
		return []string{"/bin/sh", "-c", p.normalizeSpaces(in, off, text)}, true
	}
	loose := splitLooseList(text)
	if len(loose) > 0 && text[len(text)-1] == ']' && strings.IndexAny(text[1:], "\"'“‘„”’") == 0 {
		strict = true // the shell command [ is followed by a space
	}
	var argv []string
	err := json.Unmarshal([]byte(text), &argv)
	if null := indexOfNull(text); err == nil && null >= 0 {
		p.errorf(in.posAt(off+null), "%s: null is not a word", in.name).hint("put every word in double quotes")
		return nil, false
	}
	switch {
	case err == nil && len(argv) > 0 && argv[0] != "":
		for _, a := range argv {
			if strings.ContainsRune(a, 0) {
				p.errorf(in.posAt(off), "%s: a word contains a NUL byte", in.name)
				return nil, false
			}
		}
		return argv, true
	case err != nil && !strict:
		return []string{"/bin/sh", "-c", text}, true
	case err == nil:
		p.errorf(in.posAt(off), "%s names no program", in.name).hint("%s", instructions[in.name].usage)
		return nil, false
	}
	at := 0
	var syntax *json.SyntaxError
	var kind *json.UnmarshalTypeError
	if errors.As(err, &syntax) {
		at = int(syntax.Offset) - 1
	} else if errors.As(err, &kind) {
		at = int(kind.Offset) - 1
	}
	at = max(0, min(at, len(text)-1))
	why := strings.TrimPrefix(err.Error(), "json: ")
	if r, _ := utf8.DecodeRuneInString(text[at:]); r > unicode.MaxASCII && r != utf8.RuneError {
		why = "unexpected " + string(r) // the JSON decoder would show only its first byte
	}
	n := p.errorf(in.posAt(off+at), "%s: not a JSON array of strings: %s", in.name, why)
	if len(loose) > 0 {
		n.hint("put every word in double quotes: %s%s", in.textBefore(off), formatExecForm(loose))
	} else {
		n.hint(`put every word in double quotes, with commas between them: ["python3", "/app/hello.py"]`)
	}
	return nil, false
}

// indexOfNull returns the offset of the first null in a JSON array, or -1.
func indexOfNull(text string) int {
	const null = "null"
	for dec := json.NewDecoder(strings.NewReader(text)); ; {
		switch tok, err := dec.Token(); {
		case err != nil:
			return -1
		case tok == nil:
			return int(dec.InputOffset()) - len(null)
		}
	}
}

// parseDuration parses "10s", "1m30s" or bare seconds.
func parseDuration(s string) (time.Duration, bool) {
	if n, err := strconv.ParseUint(s, 10, 31); err == nil {
		return time.Duration(n) * time.Second, true
	}
	d, err := time.ParseDuration(s)
	return d, err == nil
}
