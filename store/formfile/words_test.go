package formfile

import (
	"fmt"
	"strings"
	"testing"
	"unicode"

	"pgregory.net/rapid"
)

// env returns the value of a Formfile's last variable, and the file's warnings.
func env(t interface {
	Helper()
	Fatalf(string, ...any)
}, lines string) (string, string) {
	t.Helper()
	f, err := Parse("f", []byte("NAME a\nNOCOPY\n"+lines+"\n"))
	if err != nil {
		t.Fatalf("%s: %v", lines, err)
	}
	var warnings []string
	for _, w := range f.Warnings {
		warnings = append(warnings, w.String())
	}
	return f.Env[len(f.Env)-1].Value, strings.Join(warnings, "\n")
}

// The expected values are those of `docker build`.
func TestValuesAsInADockerfile(t *testing.T) {
	for _, c := range []struct{ line, want string }{
		{`ENV A='x'`, `x`},
		{`ENV A=''`, ``},
		{`ENV A='a  b' `, `a  b`},
		{`ENV A='$HOME\n"'`, `$HOME\n"`},
		{`ENV A="it's"`, `it's`},
		{`ENV A="say \"hi\" \\ \$HOME"`, `say "hi" \ $HOME`},
		{`ENV A="\n\t"`, `\n\t`},
		{`ENV A=\$HOME`, `$HOME`},
		{`ENV A=a\ b`, `a b`},
		{`ENV A=a\'b\"c\\d`, `a'b"c\d`},
		{`ENV A=x'y'"z"w`, `xyzw`},
		{`ENV "A=b c"`, `b c`},
		{`ENV A=x#y`, `x#y`},
		{`ENV A=$`, `$`},
		{`ENV A="$ 5"`, `$ 5`},
		{`ENV A=a$/b`, `a$/b`},
		{`ENV PATH="/opt/bin:$PATH"`, `/opt/bin:` + SystemPath},
		{`ENV PATH=${PATH}:/x`, SystemPath + `:/x`},
		{"ENV X=one\nENV X=two Y=$X", `one`},
		{"ENV X='a b'\nENV Y=$X/c", `a b/c`},
		{"ENV X=1\nENV Y=$X$X-${X}2", `11-12`},
		{"ENV X=1\nENV Y='$X'\"$X\"$X", `$X11`},
		{"ENV X=1\nENV Y=${X:-2}${N:-3}${N-'4 5'}${X:+6}${N:+7}", `134 56`},
		{"ENV X=\nENV Y=${X:-2}${X-3}${X:+4}${X+5}", `25`},
		{"ENV X=1\nENV Y=${N:-${X}}${N:-$PATH}", `1` + SystemPath},
		{"ENV X=1\nENV Y=${X:?no}${X?}", `11`},
		{"ENV --scope=user:root X=1\nENV Y=${X:-2}", `2`},
		{"ENV --scope=user:root X=1\nENV --scope=user:root Y=$X", `1`},
		{"ENV A=10\u00a0€", "10\u00a0€"},
		{"\u00a0ENV\u00a0A=1\u00a0\u00a0B=2\u00a0", `2`},
		{"\tENV\t\tA=1 \\  \n\t B=2\t", `2`},
	} {
		if got, warned := env(t, c.line); got != c.want || warned != "" {
			t.Errorf("%s\n got %q %s\nwant %q", c.line, got, warned, c.want)
		}
	}
}

// The parser warns when it changes a value in a way that the author may not expect.
func TestSurprisingValuesCauseWarnings(t *testing.T) {
	for _, c := range []struct{ line, want, warned string }{
		{`ENV A=don't B=c`, `c`, `f:3:10: warning: this ' is not closed, so it is read as an apostrophe; write \' to make that explicit`},
		{`ENV A=don't`, `don't`, `f:3:10: warning: this ' is not closed, so it is read as an apostrophe; write \' to make that explicit`},
		{`ENV A=\d+`, `d+`, `f:3:7: warning: a backslash outside quotes is removed, as in a Dockerfile; write \\ to keep it`},
		{`ENV A=pa$$word$1`, `paword`, "f:3:9: warning: no ENV before this line sets $, so it is empty here; write \\$ for a dollar sign\n" +
			`f:3:15: warning: no ENV before this line sets 1, so it is empty here; write \$ for a dollar sign`},
		{`ENV A=$HOME/x`, `/x`, `f:3:7: warning: HOME differs for each user, so it is empty here; write the folder, such as /root`},
		{`ENV A=“x”`, `“x”`, `f:3:7: warning: typographic quotes do not group words and become part of the value; write " or '`},
	} {
		if got, warned := env(t, c.line); got != c.want || warned != c.warned {
			t.Errorf("%s\n got %q %s\nwant %q %s", c.line, got, warned, c.want, c.warned)
		}
	}
}

// Every value survives every way of quoting it.
func TestQuoting(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := rapid.StringMatching(`[a-z0-9 \t'"\\$#={}:é€\[\]*-]{0,20}`).Draw(t, "value")
		escaped := func(special string) string {
			var b strings.Builder
			for _, r := range v {
				if strings.ContainsRune(special, r) || special == "" && !unicode.IsLetter(r) && !unicode.IsDigit(r) {
					b.WriteByte('\\')
				}
				b.WriteRune(r)
			}
			return b.String()
		}
		for _, text := range []string{
			`"` + escaped(`"\$`) + `"`,
			`'` + strings.ReplaceAll(v, `'`, `'\''`) + `'`,
			escaped(""),
		} {
			if got, warned := env(t, "ENV A="+text+"x"); got != v+"x" || warned != "" {
				t.Fatalf("%s and x gives %q, %s; want %q", text, got, warned, v)
			}
			f, err := Parse("f", []byte("NAME a\nNOCOPY\nUSER username:me passwd:"+text+"x\n"))
			if err != nil || string(f.Users[0].Password) != v+"x" {
				t.Fatalf("passwd:%sx: %v", text, err)
			}
		}
	})
}

// Error positions are correct after quotes, escapes and variables.
func TestPositionsAfterQuotes(t *testing.T) {
	for _, c := range []struct {
		line string
		col  int
	}{
		{`EXPOSE '80'/"upd"`, 13},
		{`EXPOSE 8\0 7x`, 12},
		{`COPY --chown='é é' a b`, 15},
		{`USER 'username':"é"`, 17},
		{`INSTALL 'curl' "é" X`, 16},
		{`USER username:a 'groups':a,"é",b`, 28},
	} {
		_, err := Parse("f", []byte("NAME a\n"+c.line+"\n"))
		if want := fmt.Sprintf("f:2:%d: ", c.col); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%s: %v, want %s", c.line, err, want)
		}
	}
}

// Nested variables cannot grow without limit.
func TestExpansionIsBounded(t *testing.T) {
	src := "NAME a\nENV A=" + strings.Repeat("x", MaxValueBytes) + "\n" +
		strings.Repeat("WORKDIR /"+strings.Repeat("$A", 1000)+"\n", 100)
	p := newParser("f")
	p.parseText(src)
	if p.expanded > maxExpanded+100*MaxValueBytes {
		t.Errorf("variable expansion produced %d bytes from a file of %d bytes", p.expanded, len(src))
	}
	if _, err := Parse("f", []byte("NAME a\nENV A="+strings.Repeat("${A:-", 10000)+"\n")); err == nil {
		t.Error("10,000 nested variables were accepted")
	}
}
