package formfile

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"
	"unicode"

	"github.com/formthefog/formation/internal/textfile"
)

// Parse reads a Formfile. name is used only in messages and as File.Source, and src is not
// retained. On failure the file is nil and the error is an ErrorList of up to MaxErrors entries.
//
// Unless FROM is of the kind FromBase, the result is preliminary: it lacks the image's settings,
// and instructions with variables are not checked. Build the result of ParseOn instead.
func Parse(name string, src []byte) (*File, error) { return newParser(name).parseBytes(src) }

// ParseOn is Parse for a caller that has resolved FROM: to the image img, or to a base if
// img is nil. The file inherits the image's settings and overrides those that it writes.
func ParseOn(name string, src []byte, img *Inherited) (*File, error) {
	p := newParser(name)
	p.resolved = true
	if img != nil {
		p.inheritImage(img)
	}
	return p.parseBytes(src)
}

func (p *parser) parseBytes(src []byte) (*File, error) {
	if len(src) > MaxFileBytes {
		p.errorf(Pos{1, 1}, "the file is larger than %d bytes", MaxFileBytes)
		return nil, p.errs
	}
	p.parseText(textfile.Decode(src))
	if len(p.errs) > 0 {
		p.errs.sortByPosition()
		if p.hasMaxErrors() {
			last := p.errs[MaxErrors-1]
			p.errs = append(p.errs[:MaxErrors-1], &Error{File: p.file.Source, Line: last.Line, Col: last.Col, Msg: "too many errors; the rest is not shown"})
		}
		return nil, p.errs
	}
	return p.file, nil
}

func newParser(name string) *parser {
	return &parser{
		file: &File{
			Source: name, From: DefaultFrom, VCPU: DefaultVCPU,
			MemoryBytes: DefaultMemoryBytes, DiskBytes: DefaultDiskBytes,
			Workdir: DefaultWorkdir, Restart: DefaultRestart, Init: DefaultInit, Partition: DefaultPartition,
		},
		seen: map[string]Pos{},
	}
}

// parseText stops early after MaxErrors errors.
func (p *parser) parseText(src string) {
	lines := p.splitLines(src)
	if !p.resolved {
		p.assumeImage(findFrom(lines))
	}
	here := findHereDocs(lines)
	for i := 0; i < len(lines); i++ {
		if p.hasMaxErrors() {
			return
		}
		if end, ok := here[i]; ok {
			at := hereDoc.FindStringIndex(lines[i].text)[0]
			p.errorf(lines[i].posAt(at), "a Formfile has no here-documents").hint("write the lines to a file of their own, COPY it, and RUN it")
			i = end
			continue
		}
		p.parseInstruction(&lines[i])
		p.scannedBytes += lines[i].read
	}
	if !p.hasMaxErrors() {
		p.finishFile()
	}
}

type parser struct {
	file *File
	errs ErrorList
	seen map[string]Pos // first position of each instruction, by canonical name

	workdir    string // the current WORKDIR
	workdirPos Pos
	sysEnv     []EnvVar
	envBytes   int
	labelBytes int
	steps      int // steps that count against MaxSteps
	expanded   int // bytes produced by variable expansion
	runsAs     []runAs

	resolved    bool       // the caller has resolved FROM
	image       *Inherited // nil on a base
	imageUnread bool       // image is an empty placeholder
	exposeNone  bool       // the image's ports are dropped

	// Bytes scanned to find positions (for tests), and calls of errorf.
	scannedBytes, errorCount int
}

// hinter lets a call of errorf continue with .hint(…).
type hinter struct{ e *Error }

func (n hinter) hint(format string, args ...any) { n.e.Hint = fmt.Sprintf(format, args...) }

func (p *parser) errorf(pos Pos, format string, args ...any) hinter {
	e := &Error{File: p.file.Source, Line: pos.Line, Col: pos.Col, Msg: fmt.Sprintf(format, args...)}
	if p.errorCount++; !p.hasMaxErrors() {
		p.errs = append(p.errs, e)
	}
	return hinter{e}
}

// hasMaxErrors tells loops over words and lines to stop, since further errors would be dropped.
func (p *parser) hasMaxErrors() bool { return len(p.errs) >= MaxErrors }

func (p *parser) warnf(pos Pos, format string, args ...any) {
	if len(p.file.Warnings) < MaxErrors {
		p.file.Warnings = append(p.file.Warnings, &Warning{File: p.file.Source, Line: pos.Line, Col: pos.Col, Msg: fmt.Sprintf(format, args...)})
	}
}

// instr is one instruction being parsed.
type instr struct {
	*line
	name string // canonical
	args int    // offset of the first argument in the line
}

func (in *instr) startPos() Pos { return in.posAt(0) }

// argText returns everything after the name, without surrounding white space.
func (in *instr) argText() string { return strings.TrimRightFunc(in.text[in.args:], unicode.IsSpace) }

// withReplaced returns the instruction with the n bytes at off replaced, for a hint.
func (in *instr) withReplaced(off, n int, text string) string {
	return in.name + " " + in.text[in.args:off] + text + strings.TrimRightFunc(in.text[off+n:], unicode.IsSpace)
}

// textBefore returns the instruction up to byte off, for a hint.
func (in *instr) textBefore(off int) string { return in.name + " " + in.text[in.args:off] }

func (p *parser) parseInstruction(l *line) {
	end := strings.IndexFunc(l.text, unicode.IsSpace)
	if end < 0 {
		end = len(l.text)
	}
	written := l.text[:end]
	in := &instr{line: l, name: strings.ToUpper(written)}
	in.args = end + len(l.text[end:]) - len(strings.TrimLeftFunc(l.text[end:], unicode.IsSpace))
	if in.name == "MODEL" {
		p.errorf(in.startPos(), "MODEL is not supported: it names an entry of a model marketplace, and Formation has none").
			hint("bring the model in with COPY, or download it with RUN")
		return
	}
	if h, ok := dockerOnlyHints[in.name]; ok {
		p.errorf(in.startPos(), "%s is not a Formfile instruction", in.name).hint("%s", h)
		return
	}
	if c, ok := aliases[in.name]; ok {
		in.name = c
	}
	r, ok := instructions[in.name]
	if !ok {
		p.errorf(in.startPos(), "unknown instruction %s%s", quoteShort(written), DidYouMean(written, instructionNames()))
		if meant := closestMatch(written, instructionNames()); meant == "NAME" {
			p.seen[meant] = in.startPos() // do not also report NAME as missing
		}
		return
	}
	first, again := p.seen[in.name]
	if !again {
		p.seen[in.name] = in.startPos()
	} else if r.flags&repeatable == 0 {
		p.errorf(in.startPos(), "%s is given twice; the first is at line %d", in.name, first.Line).hint("keep one of them")
	}
	if in.argText() == "" && r.flags&optionalArgument == 0 {
		p.errorf(in.startPos(), "%s needs an argument", in.name).hint("%s", r.usage)
		return
	}
	if p.needsImage(in) {
		errs, warnings := p.errs, p.file.Warnings
		defer func() { p.errs, p.file.Warnings = errs, warnings }()
	}
	before := p.file.Settings
	r.parse(p, in)
	if err := p.file.Settings.Check(); err != nil {
		p.errorf(in.posAt(in.args), "%v", err).hint("%s", r.usage)
		p.file.Settings = before // or every later instruction would repeat the error
	}
}

// quoteShort quotes text for a message, and truncates long text.
func quoteShort(s string) string {
	const most = 60
	if r := []rune(s); len(r) > most {
		s = string(r[:most]) + "…"
	}
	return fmt.Sprintf("%q", s)
}

// singleWord returns the instruction's only argument.
func (p *parser) singleWord(in *instr) (word, bool) { return p.singleWordAs(in, wordSyntax{}) }

func (p *parser) singleWordAs(in *instr, how wordSyntax) (word, bool) {
	ws, ok := p.splitWords(in.line, in.args, how)
	if !ok {
		return word{}, false
	}
	if len(ws) > 1 {
		n := p.errorf(in.posAt(ws[1].off), "%s takes one value", in.name)
		if strings.HasPrefix(ws[1].raw, "#") {
			n.hint("a comment needs a line of its own")
		}
		return word{}, false
	}
	return ws[0], true
}

// chooseOne matches the argument against choices, ignoring case, and returns the match.
func (p *parser) chooseOne(in *instr, choices ...string) (string, bool) {
	w, ok := p.singleWord(in)
	if !ok {
		return "", false
	}
	for _, c := range choices {
		if strings.EqualFold(c, w.text) {
			return c, true
		}
	}
	p.errorf(in.posAt(w.off), "%s cannot be %s%s", in.name, quoteShort(w.text), DidYouMean(w.text, choices)).
		hint("one of %s", strings.Join(choices, ", "))
	return "", false
}

// finishFile runs the checks and defaults that need the whole file.
func (p *parser) finishFile() {
	f := p.file
	if p.image != nil {
		p.mergeInherited()
	}
	p.checkRunAs()
	p.checkVolumes()
	p.checkInit()
	p.checkStopTimeout()
	p.checkSleep()
	p.checkConfidential()
	if _, ok := p.seen["NAME"]; !ok {
		p.errorf(Pos{1, 1}, "NAME is missing").hint("NAME my-app")
	}
	copyPos, copied := p.seen["COPY"]
	if pos, ok := p.seen["NOCOPY"]; ok && copied {
		p.errorf(pos, "NOCOPY contradicts the COPY at line %d", copyPos.Line).hint("keep one of them")
	}
	f.Workdir = cmp.Or(p.workdir, f.Workdir)
	p.resolveDests()
	if _, no := p.seen["NOCOPY"]; !no && !copied && p.copiesContext() {
		p.addImplicitCopy()
	}
}

// resolveDests marks COPY destinations as directories if any WORKDIR is at or below them.
func (p *parser) resolveDests() {
	for i := range p.file.Steps {
		c := p.file.Steps[i].Copy
		if c == nil || c.DestIsDir {
			continue
		}
		c.DestIsDir = p.image != nil && isWithin(p.image.Workdir, c.Dest) ||
			slices.ContainsFunc(p.file.Steps, func(s Step) bool { return s.Op == OpWorkdir && isWithin(s.Workdir, c.Dest) })
	}
}

// isWithin reports whether the cleaned absolute path p is dir or below it.
func isWithin(p, dir string) bool {
	return p == dir || dir == "/" || strings.HasPrefix(p, dir+"/")
}

// addImplicitCopy adds a step that copies the context to WORKDIR. It goes right before the first
// RUN, which may build the context. Earlier INSTALL steps then stay cached when the context
// changes.
func (p *parser) addImplicitCopy() {
	f := p.file
	if d := Volatile(f.Workdir); d != "" {
		p.errorf(p.workdirPos, "there is no COPY, so the whole context goes to WORKDIR %s, and %s is empty whenever the instance starts", f.Workdir, d).
			hint("choose another folder, such as /app, or write NOCOPY")
		return
	}
	at := slices.IndexFunc(f.Steps, func(s Step) bool { return s.Op == OpRun })
	if at < 0 {
		at = len(f.Steps)
	}
	step := Step{Pos: Pos{1, 1}, Words: []Pos{{1, 1}, cmp.Or(p.workdirPos, Pos{1, 1})}, Op: OpCopy, Workdir: DefaultWorkdir, Text: "COPY . " + f.Workdir,
		Copy: &Copy{Sources: []string{"."}, Dest: path.Clean(f.Workdir), DestIsDir: true, Implicit: true}}
	if at > 0 {
		step.Workdir, step.Env = f.Steps[at-1].Workdir, f.Steps[at-1].Env
	}
	f.Steps = slices.Insert(f.Steps, at, step)
	if f.Workdir == "/" {
		p.warnf(Pos{1, 1}, "there is no COPY, NOCOPY or WORKDIR: the whole context goes to /")
	}
}
