package formfile

import (
	"errors"
	"strconv"
	"strings"
	"time"
)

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

// parseDuration parses "10s", "1m30s" or bare seconds.
func parseDuration(s string) (time.Duration, bool) {
	if n, err := strconv.ParseUint(s, 10, 31); err == nil {
		return time.Duration(n) * time.Second, true
	}
	d, err := time.ParseDuration(s)
	return d, err == nil
}
