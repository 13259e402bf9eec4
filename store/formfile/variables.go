package formfile

import (
	"cmp"
	"strings"
)

// SystemPath is the PATH of an instance and of its build steps, unless ENV sets another.
const SystemPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// variablesIn returns a lookup of the variables that ENV has set so far for a scope. As in a
// Dockerfile, the current instruction's own variables do not count.
func (p *parser) variablesIn(scope string) func(string) (string, bool) {
	return func(name string) (string, bool) {
		for _, s := range []string{scope, "system"} {
			for i := len(p.file.Env) - 1; i >= 0; i-- {
				if v := &p.file.Env[i]; v.Key == name && v.Scope == s {
					return v.Value, true
				}
			}
		}
		return SystemPath, name == "PATH"
	}
}

// expandVariable reads $NAME, ${NAME} and the other Dockerfile forms. Any other $ is literal.
func (x *lexer) expandVariable() bool {
	s, at := x.l.text, x.i
	x.i++
	if !strings.HasPrefix(s[x.i:], "{") {
		name := varName(s[x.i:])
		x.i += len(name)
		if name == "" {
			x.appendLiteral("$", at)
			return true
		}
		return x.appendVariable(name, at)
	}
	x.i++
	name := varName(s[x.i:])
	x.i += len(name)
	op := ""
	for _, o := range []string{"}", ":-", "-", ":+", "+", ":?", "?"} {
		if strings.HasPrefix(s[x.i:], o) {
			op = o
			break
		}
	}
	if name == "" || op == "" {
		x.p.errorf(x.l.posAt(at), "this ${ is not ${NAME}, ${NAME:-word} or ${NAME:+word}").hint(`write \$ for a dollar sign`)
		return false
	}
	x.i += len(op)
	if op == "}" {
		return x.appendVariable(name, at)
	}
	return x.expandConditional(name, op, at)
}

// expandConditional reads a form such as ${NAME:-word}, and keeps either the word or the value.
func (x *lexer) expandConditional(name, op string, at int) bool {
	const deepest = 16
	if x.depth++; x.depth > deepest {
		x.p.errorf(x.l.posAt(at), "variables are nested more than %d levels deep", deepest)
		return false
	}
	before := len(x.text)
	pairs := x.pairs
	x.pairs = false
	if !x.scanUntil('}') {
		return false
	}
	x.pairs = pairs
	x.depth--
	if !strings.HasPrefix(x.l.text[x.i:], "}") {
		x.p.errorf(x.l.posAt(at), "this ${ is not closed").hint("a word with spaces needs double quotes: ${%s%s\"some words\"}", name, op)
		return false
	}
	x.i++
	value, set := x.vars(name)
	set = set && (op[0] != ':' || value != "")
	switch op[len(op)-1] {
	case '-':
		if !set {
			return true // the word stays
		}
		x.text, x.from = x.text[:before], x.from[:before]
		return x.appendValue(value, at)
	case '+':
		if !set {
			x.text, x.from = x.text[:before], x.from[:before]
		}
		return true
	}
	why := string(x.text[before:])
	x.text, x.from = x.text[:before], x.from[:before]
	if !set {
		why = cmp.Or(why, "is not set")
		x.p.errorf(x.l.posAt(at), "%s: %s", name, quoteShort(why))
		return false
	}
	return x.appendValue(value, at)
}

// appendVariable appends the value of the variable that is written at byte offset at.
func (x *lexer) appendVariable(name string, at int) bool {
	value, set := x.vars(name)
	switch {
	case set:
		return x.appendValue(value, at)
	case x.keepUnset:
		x.appendLiteral(x.l.text[at:x.i], at)
	case name == "HOME":
		x.p.warnf(x.l.posAt(at), "HOME differs for each user, so it is empty here; write the folder, such as /root")
	default:
		x.p.warnf(x.l.posAt(at), `no ENV before this line sets %s, so it is empty here; write \$ for a dollar sign`, name)
	}
	return true
}

func (x *lexer) appendValue(v string, at int) bool {
	if x.p.expanded += len(v); x.p.expanded > maxExpanded {
		x.p.errorf(x.l.posAt(at), "the file's variables expand to more than %d bytes", maxExpanded)
		return false
	}
	for k := range len(v) {
		x.text, x.from = append(x.text, v[k]), append(x.from, at)
	}
	return true
}

// varName returns the name at the start of s: an identifier, a number, or a special shell
// parameter, which is never set.
func varName(s string) string {
	if s == "" {
		return ""
	}
	if strings.IndexByte("@*#?-$!", s[0]) >= 0 {
		return s[:1]
	}
	digits := s[0] >= '0' && s[0] <= '9'
	n := strings.IndexFunc(s, func(r rune) bool {
		return !(r >= '0' && r <= '9' || !digits && (r == '_' || r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z'))
	})
	if n < 0 {
		n = len(s)
	}
	return s[:n]
}
