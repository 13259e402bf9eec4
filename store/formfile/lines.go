package formfile

import (
	"sort"
	"strings"
	"unicode"
	"unicode/utf8"
)

// line is a logical line: physical lines joined at their continuations. text omits the backslashes
// and line ends, and segs maps its pieces back to the file.
type line struct {
	text string
	segs []lineSegment

	// The result of the last posAt call. Positions are requested in order, so continuing from here
	// scans each line only once.
	seg, off, col int
	read          int // bytes that posAt has scanned, for tests
}

// lineSegment is the piece of text that starts at byte off and came from pos.
type lineSegment struct {
	off int
	pos Pos
}

// posAt returns the file position of the byte at off.
func (l *line) posAt(off int) Pos {
	i := sort.Search(len(l.segs)-1, func(i int) bool { return l.segs[i+1].off > off })
	s := l.segs[i]
	off = min(off, len(l.text))
	if l.seg != i || l.off > off || l.col == 0 {
		l.seg, l.off, l.col = i, s.off, s.pos.Col
	}
	l.read += off - l.off
	l.col += utf8.RuneCountInString(l.text[l.off:off])
	l.off = off
	return Pos{s.pos.Line, l.col}
}

// lineBuilder joins physical lines into a line.
type lineBuilder struct {
	line
	b   strings.Builder
	bad bool // an error was reported; drop the line
}

// splitLines splits src into logical lines, and omits blank and comment lines. As in a Dockerfile,
// it also drops comment lines inside a continued instruction.
func (p *parser) splitLines(src string) []line {
	var out []line
	var cur *lineBuilder
	end := func() {
		if cur.text = cur.b.String(); !cur.bad {
			out = append(out, cur.line)
		}
		cur = nil
	}
	lastNo := 0
	for no := 1; src != "" && !p.hasMaxErrors(); no++ {
		phys, rest, _ := strings.Cut(src, "\n")
		src, lastNo = rest, no
		isText := p.checkChars(phys, no)
		trimmed := strings.TrimSpace(phys)
		if strings.HasPrefix(trimmed, "#") {
			continue
		}
		if trimmed == "" {
			if cur != nil {
				p.errorf(Pos{no, 1}, "the instruction continues after \\, but this line is empty").
					hint("remove the backslash at the end of the line above")
				end()
			}
			continue
		}
		body, more := cutContinuation(phys)
		start := 0
		if cur == nil {
			cur = &lineBuilder{}
			start = len(body) - len(strings.TrimLeftFunc(body, unicode.IsSpace))
		}
		p.appendPhysicalLine(cur, body[start:], Pos{no, 1 + utf8.RuneCountInString(body[:start])})
		cur.bad = cur.bad || !isText
		if !more {
			end()
		}
	}
	if cur != nil {
		p.errorf(Pos{lastNo, 1}, "the file ends after \\, in the middle of an instruction").
			hint("remove the backslash at the end of the last line")
		end()
	}
	return out
}

func (p *parser) appendPhysicalLine(d *lineBuilder, body string, at Pos) {
	if d.bad {
		return
	}
	d.segs = append(d.segs, lineSegment{d.b.Len(), at})
	d.b.WriteString(body)
	if d.b.Len() > MaxLineBytes {
		p.errorf(d.segs[0].pos, "the instruction is longer than %d bytes", MaxLineBytes)
		d.bad = true
	}
}

// cutContinuation removes a trailing backslash and any white space after it.
func cutContinuation(s string) (body string, more bool) {
	t := strings.TrimRightFunc(s, unicode.IsSpace)
	if strings.HasSuffix(t, `\`) {
		return t[:len(t)-1], true
	}
	return s, false
}

// checkChars reports an error and returns false for invalid UTF-8 or a control character.
func (p *parser) checkChars(s string, no int) bool {
	col := 0
	for i, r := range s {
		col++
		if r == utf8.RuneError {
			if _, n := utf8.DecodeRuneInString(s[i:]); n == 1 {
				p.errorf(Pos{no, col}, "not UTF-8: byte 0x%02x", s[i]).hint("save the file as UTF-8 text")
				return false
			}
		}
		if r < ' ' && r != '\t' || r == 0x7f {
			p.errorf(Pos{no, col}, "control character U+%04X", r)
			return false
		}
	}
	return true
}
