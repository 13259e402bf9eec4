package settings

import (
	"errors"
	"reflect"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/pelletier/go-toml/v2/unstable"
)

// maxBlanks limits the non-breaking spaces that are replaced, because each costs another parse.
const maxBlanks = 200

// recoverFromSyntaxError replaces a non-breaking space with a space and parses again. For any other
// syntax error it returns a message that suggests a correction where possible.
func (f *reader) recoverFromSyntaxError(doc []byte, err error) ([]byte, error) {
	var bad *unstable.ParserError
	if !errors.As(err, &bad) {
		return nil, f.errorAt(doc, len(doc), "%v", err)
	}
	off := cap(doc) - cap(bad.Highlight) // both slices end at the end of the same array
	if off < 0 || off > len(doc) {
		off = len(doc)
	}
	if r, n := utf8.DecodeRune(doc[off:]); r > unicode.MaxASCII && unicode.IsSpace(r) && f.blanks < maxBlanks {
		f.blanks++
		copy(doc[off:off+n], "    ")
		return f.normalizeValues(doc)
	}
	start := 1 + strings.LastIndexByte(string(doc[:off]), '\n')
	line, _, _ := strings.Cut(string(doc[start:]), "\n")
	if write := f.suggestLine(line); write != "" {
		return nil, f.errorAt(doc, off, "invalid TOML: write %s", write)
	}
	return nil, f.errorAt(doc, off, "%s", bad.Message)
}

var (
	assignment        = regexp.MustCompile(`^\s*([A-Za-z0-9_-]+)\s*[=:]\s*([^\s#].*?)\s*$`)
	typographicQuotes = "“”„‟«»‘’‚‛"
)

// suggestLine returns the line as valid TOML, or "" if the intent is unclear. It corrects missing
// quotes, typographic quotes, and a colon in place of the equals sign.
func (f *reader) suggestLine(line string) string {
	m := assignment.FindStringSubmatch(line)
	if m == nil {
		return ""
	}
	key, value := m[1], strings.Trim(m[2], typographicQuotes)
	want, known := f.fields[strings.ToLower(key)]
	if !known || value == "" || utf8.RuneCountInString(value) > 200 {
		return ""
	}
	quoted := value
	switch {
	case value[0] == '"' || value[0] == '\'' || value[0] == '[':
		if strings.ContainsAny(value, typographicQuotes) || want.secret {
			return ""
		}
	case strings.ContainsAny(value, typographicQuotes+`"'\,`):
		return ""
	case want.typ.Kind() == reflect.Bool:
		b, ok := parseBool(value)
		if !ok {
			return ""
		}
		quoted = map[bool]string{true: "true", false: "false"}[b]
	case want.typ.Kind() != reflect.Int || reflect.PointerTo(want.typ).Implements(textType):
		quoted = `"` + want.displayValue(value) + `"`
	}
	if write := key + " = " + quoted; write != strings.TrimSpace(line) {
		return write
	}
	return ""
}
