package dockerfile

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// doubling returns lines that set V1 to twice V0, and so on.
func doubling(format string, n int) (text string) {
	for i := range n {
		text += fmt.Sprintf(format, fmt.Sprintf("V%d=${V%d}$V%d", i+1, i, i))
	}
	return text
}

func TestVariablesBeyondTheBudgetAreRefused(t *testing.T) {
	large := "FROM scratch AS a\nENV V0=xxxxxxxxxx\n" + doubling("ENV %s\n", 16) // 18 lines; V16 has 640 KiB
	for name, tt := range map[string]struct {
		text string
		line int
	}{
		"ENV":             {"FROM scratch\nENV V0=xxxxxxxxxx\n" + doubling("ENV %s\n", 22), 21},
		"ARG":             {"FROM scratch\nARG V0=xxxxxxxxxx\n" + doubling("ARG %s\n", 22), 21},
		"ARG before FROM": {"ARG V0=xxxxxxxxxx\n" + doubling("ARG %s\n", 22) + "FROM scratch\n", 20},
		"one ARG":         {"FROM scratch\nARG V0=xxxxxxxxxx" + doubling(" %s", 22), 2},
		"ONBUILD":         {"FROM scratch AS a\nENV V0=xxxxxxxxxx\n" + doubling("ONBUILD ENV %s\n", 22) + "FROM a\n", 21},
		"a later stage":   {large + "FROM scratch\nENV V16=x\nFROM a\nLABEL a=" + strings.Repeat("$V16", 20), 22},
		"a here-document": {large + "COPY <<EOF /a\n" + strings.Repeat("$V16", 20) + "\nEOF\n", 19},
		"many RUN":        {large + strings.Repeat("RUN true\n", 20), 24},
		"replacements":    {"FROM scratch\nENV A=" + strings.Repeat("x", 300) + "\nENV B=${A//x/${A//x/$A}}\n", 3},
		"many variables":  {"FROM scratch\nENV" + strings.Repeat(" A=1", 3000), 2},
	} {
		t.Run(name, func(t *testing.T) {
			_, compiled := compile(t, tt.text, Options{})
			for _, err := range []error{Check("Dockerfile", []byte(tt.text)), compiled} {
				if e, ok := errors.AsType[*Error](err); !ok || e.Line != tt.line || !strings.Contains(err.Error(), "more than") {
					t.Errorf("%v, want a refusal of line %d", err, tt.line)
				}
			}
		})
	}
}

func TestValuesFromOutsideTheFileCountToo(t *testing.T) {
	for text, o := range map[string]Options{
		"FROM node:22\nENV V0=$PATH\n" + doubling("ENV %s\n", 22): {},
		"FROM scratch\nARG V0\n" + doubling("ENV %s\n", 22):       {Args: map[string]string{"V0": "xxxxx"}},
	} {
		if _, err := compile(t, text, o); err == nil || !strings.HasPrefix(err.Error(), "Dockerfile:22:1: the file's variables expand") {
			t.Errorf("%.20q: %v", text, err)
		}
	}
}

func TestOrdinaryReplacementsAreWithinTheBudget(t *testing.T) {
	text := "FROM node:22\nARG A=amd64\n" + strings.Repeat("ENV A=${A//amd64/x86_64} PATH=/bin:$PATH\nRUN echo \"${PATH//:/ }\" ${A//\"x\"/y} $PATH\n", 100)
	if _, err := compile(t, text, Options{}); err != nil {
		t.Error(err)
	}
}
