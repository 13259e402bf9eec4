package formfile

import (
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/formthefog/formation/internal/lists"
)

// word is one argument of an instruction.
type word struct {
	text string // quotes and escapes removed, variables replaced
	raw  string // as written
	off  int    // byte offset in the line
	from []int  // line offset of each byte of text, then of the word's end
}

// offsetAfter returns the line offset just after the first i bytes of w.text. If the rest is
// quoted, that is the offset of its opening quote.
func (w *word) offsetAfter(i int) int {
	if i == 0 {
		return w.off
	}
	return w.from[i-1] + 1
}

// dropPrefix returns w without the first i bytes of its text.
func (w *word) dropPrefix(i int) word {
	at := w.offsetAfter(i)
	return word{w.text[i:], w.raw[at-w.off:], at, w.from[i:]}
}

// joinWords returns the texts of words, with one space between them.
func joinWords(ws []word) string {
	return lists.Join(ws, " ", func(w word) string { return w.text })
}

// wordSyntax selects the special syntax of an instruction's words, beyond quotes and backslashes.
type wordSyntax struct {
	vars             func(name string) (value string, set bool) // nil: $ is literal
	keepUnset        bool                                       // an unset variable stays as written
	globs            bool                                       // keep a backslash before *, ?, [, ] and \ for the glob
	pairs            bool                                       // words are KEY=value
	allowTypographic bool                                       // a value may contain typographic quotes
}

// lexer reads one word by the rules of a shell or Dockerfile. Single quotes keep their content,
// double quotes interpret only \ and $, and a backslash escapes the next character.
type lexer struct {
	wordSyntax
	p     *parser
	l     *line
	i     int // next byte of the line
	text  []byte
	from  []int
	depth int  // nesting of ${…:-…}
	loose bool // an unclosed ' was found; it counts as an apostrophe
}

// maxExpanded limits the bytes that all variables of a file expand to.
const maxExpanded = 1 << 20

// splitWords splits text[off:] at white space.
func (p *parser) splitWords(l *line, off int, how wordSyntax) (ws []word, ok bool) {
	for i := off; i < len(l.text); {
		if n := spaceWidth(l.text[i:]); n > 0 {
			i += n
			continue
		}
		w, end, ok := p.scanWord(l, i, how)
		if !ok {
			return nil, false
		}
		if ws = append(ws, w); len(ws) > MaxWords {
			p.errorf(l.posAt(i), "an instruction of more than %d words", MaxWords)
			return nil, false
		}
		i = end
	}
	return ws, true
}

// scanWord reads the word that starts at byte i, and returns the offset of its end.
func (p *parser) scanWord(l *line, i int, how wordSyntax) (w word, end int, ok bool) {
	x := &lexer{wordSyntax: how, p: p, l: l, i: i}
	if !x.scanUntil(0) {
		return word{}, 0, false
	}
	w = word{string(x.text), l.text[i:x.i], i, append(x.from, x.i)}
	return w, x.i, p.checkTypographicQuotes(l, w, how)
}

var curlyQuote = regexp.MustCompile(`(^|[=:])[“”„‟‘’‚‛«»]`)

// checkTypographicQuotes reports quotes that a word processor has replaced.
func (p *parser) checkTypographicQuotes(l *line, w word, how wordSyntax) bool {
	at := curlyQuote.FindStringIndex(w.raw)
	if at == nil {
		return true
	}
	_, n := utf8.DecodeLastRuneInString(w.raw[:at[1]])
	pos := l.posAt(w.off + at[1] - n)
	if how.allowTypographic || how.pairs {
		p.warnf(pos, "typographic quotes do not group words and become part of the value; write \" or '")
		return true
	}
	p.errorf(pos, "typographic quotes do not group words").hint(`write " or ' in their place`)
	return false
}

// spaceWidth returns the length in bytes of the space character at the start of s, or 0.
func spaceWidth(s string) int {
	if s == "" || s[0] > ' ' && s[0] < utf8.RuneSelf {
		return 0
	}
	if r, n := utf8.DecodeRuneInString(s); unicode.IsSpace(r) {
		return n
	}
	return 0
}

var nextPair = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]{0,254}=`)

func (x *lexer) atWordEnd() bool {
	s := x.l.text[x.i:]
	n := spaceWidth(s)
	if n > 1 && x.pairs && strings.IndexByte(string(x.text), '=') >= 0 {
		// "10 €" with a no-break space is one value.
		rest := strings.TrimLeftFunc(s[n:], unicode.IsSpace)
		return rest == "" || nextPair.MatchString(rest)
	}
	return n > 0
}

func (x *lexer) appendLiteral(s string, at int) {
	for k := range len(s) {
		x.text, x.from = append(x.text, s[k]), append(x.from, at+k)
	}
}

// scanUntil reads up to white space, or up to stop if that is not 0.
func (x *lexer) scanUntil(stop byte) bool {
	s := x.l.text
	for x.i < len(s) {
		c := s[x.i]
		switch {
		case stop != 0 && c == stop:
			return true
		case x.atWordEnd():
			return true
		case c == '\'' && !x.loose:
			x.scanSingleQuoted()
		case c == '"':
			if !x.scanDoubleQuoted() {
				return false
			}
		case c == '\\' && x.i+1 < len(s):
			x.scanEscape()
		case c == '$' && x.vars != nil:
			if !x.expandVariable() {
				return false
			}
		default:
			x.appendLiteral(s[x.i:x.i+1], x.i)
			x.i++
		}
	}
	return true
}

// scanSingleQuoted treats an unclosed quote as an apostrophe, as in don't.
func (x *lexer) scanSingleQuoted() {
	s := x.l.text
	n := strings.IndexByte(s[x.i+1:], '\'')
	if n < 0 {
		x.loose = true
		x.p.warnf(x.l.posAt(x.i), `this ' is not closed, so it is read as an apostrophe; write \' to make that explicit`)
		return
	}
	x.appendLiteral(s[x.i+1:x.i+1+n], x.i+1)
	x.i += n + 2
}

func (x *lexer) scanDoubleQuoted() bool {
	s, open := x.l.text, x.i
	for x.i++; x.i < len(s); {
		switch c := s[x.i]; {
		case c == '"':
			x.i++
			return true
		case c == '\\' && x.i+1 < len(s) && strings.IndexByte(`"\$`, s[x.i+1]) >= 0:
			x.appendLiteral(s[x.i+1:x.i+2], x.i+1)
			x.i += 2
		case c == '$' && x.vars != nil:
			if !x.expandVariable() {
				return false
			}
		default:
			x.appendLiteral(s[x.i:x.i+1], x.i)
			x.i++
		}
	}
	x.p.errorf(x.l.posAt(open), "this double quote is not closed").hint(`write \" for a quote inside quotes`)
	return false
}

// scanEscape reads a backslash outside quotes and the character after it.
func (x *lexer) scanEscape() {
	s := x.l.text
	r, n := utf8.DecodeRuneInString(s[x.i+1:])
	switch {
	case x.globs && strings.ContainsRune(`*?[]\`, r):
		x.appendLiteral(s[x.i:x.i+2], x.i)
	default:
		if unicode.IsLetter(r) || unicode.IsDigit(r) {
			x.p.warnf(x.l.posAt(x.i), `a backslash outside quotes is removed, as in a Dockerfile; write \\ to keep it`)
		}
		x.appendLiteral(s[x.i+1:x.i+1+n], x.i+1)
	}
	x.i += 1 + n
}
