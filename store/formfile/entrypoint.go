package formfile

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

func (p *parser) parseEntrypoint(in *instr) {
	argv, ok := p.parseCommand(in, in.args, true)
	if !ok {
		return
	}
	if len(argv) > MaxEntrypoint {
		p.errorf(in.posAt(in.args), "ENTRYPOINT has more than %d words", MaxEntrypoint)
		return
	}
	if slices.ContainsFunc(argv, func(a string) bool { return len(a) > MaxValueBytes }) {
		p.errorf(in.posAt(in.args), "a word of ENTRYPOINT is longer than %d bytes", MaxValueBytes)
		return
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
		if slices.ContainsFunc(argv, func(a string) bool { return strings.ContainsRune(a, 0) }) {
			p.errorf(in.posAt(off), "%s: a word contains a NUL byte", in.name)
			return nil, false
		}
		return argv, true
	case err != nil && !strict:
		return []string{"/bin/sh", "-c", text}, true
	case err == nil:
		p.errorf(in.posAt(off), "%s names no program", in.name).hint("%s", instructions[in.name].usage)
		return nil, false
	}
	at, why := 0, strings.TrimPrefix(err.Error(), "json: ")
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		_, size := utf8.DecodeLastRuneInString(text[:min(int(syntax.Offset), len(text))])
		at = int(syntax.Offset) - size
	} else if kind, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		at, why = int(kind.Offset)-1, "found a JSON "+kind.Value
	}
	at = max(0, min(at, len(text)-1))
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
