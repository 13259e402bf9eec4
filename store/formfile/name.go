package formfile

import (
	"regexp"
	"strings"
)

var dnsLabel = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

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
