package main

import (
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/textfile"
)

// maxEnvFile is far more than fits into the secrets of an instance.
const maxEnvFile = 1 << 20

type envVar struct{ name, value string }

// readEnvFile reads a .env file. Its variables become secrets, because such files usually contain
// passwords.
func readEnvFile(name string) ([]envVar, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxEnvFile+1))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	if len(b) > maxEnvFile {
		return nil, usererr.Errorf(api.ExitUsage, "%s is larger than %d KiB", name, maxEnvFile>>10)
	}
	text, err := textfile.Read(b)
	if err != nil {
		return nil, usererr.Errorf(api.ExitUsage, "%s:%w", name, err)
	}
	vars, err := parseEnvFile(text)
	if err != nil {
		return nil, usererr.Errorf(api.ExitUsage, "%s:%w", name, err).
			Hint("write one NAME=VALUE per line; values are not expanded")
	}
	return vars, nil
}

// parseEnvFile parses lines of NAME=VALUE, optionally after "export". It skips empty lines and
// lines that start with #, and expands nothing. A value may be quoted, and may then span several
// lines, as private keys do. In an unquoted value, # after a space starts a comment. If a name
// occurs twice, the last value wins.
func parseEnvFile(text string) ([]envVar, error) {
	var out []envVar
	at := map[string]int{}
	lines := strings.Split(text, "\n")
	for i := 0; i < len(lines); i++ {
		n, line := i, strings.TrimSpace(lines[i])
		if line == "" || line[0] == '#' {
			continue
		}
		if rest, ok := strings.CutPrefix(line, "export"); ok && strings.TrimLeft(rest, " \t") != rest {
			line = strings.TrimLeft(rest, " \t")
		}
		name, value, ok := strings.Cut(line, "=")
		name = strings.TrimSpace(name)
		// The line may contain a password, so errors give only its number.
		if !ok {
			return nil, fmt.Errorf("%d: the line has no =", n+1)
		}
		if !edit.VariableName.MatchString(name) {
			return nil, fmt.Errorf("%d: invalid variable name before =; use letters, digits and _, and do not start with a digit", n+1)
		}
		if trimmed := strings.TrimSpace(value); !strings.HasPrefix(trimmed, "#") { // A=#x is a value, and A= #x a comment
			value = trimmed
		}
		if end := closingLine(value, lines[i+1:]); end > 0 {
			value = strings.TrimSpace(value + "\n" + strings.Join(lines[i+1:i+1+end], "\n"))
			i += end
		}
		value, err := unquoteEnvValue(value)
		if err != nil {
			return nil, fmt.Errorf("%d: the value of %s %w", n+1, name, err)
		}
		if len(value) > crdt.MaxSecretValue {
			return nil, fmt.Errorf("%d: the value of %s is longer than %d bytes", n+1, name, crdt.MaxSecretValue)
		}
		if i, twice := at[name]; twice {
			out[i].value = value
			continue
		}
		at[name] = len(out)
		out = append(out, envVar{name, value})
	}
	return out, nil
}

// closingLine returns how many of the next lines belong to a value whose quote is still open. It
// returns 0 if there is no open quote, or no line closes it.
func closingLine(value string, next []string) int {
	if value == "" || value[0] != '"' && value[0] != '\'' || strings.Contains(value[1:], value[:1]) {
		return 0
	}
	for i, line := range next {
		if strings.Contains(line, value[:1]) {
			return i + 1
		}
	}
	return 0
}

// unquoteEnvValue removes the quotes around a value and the comment after it.
func unquoteEnvValue(s string) (string, error) {
	if s == "" || s[0] != '"' && s[0] != '\'' {
		for i := range s {
			if s[i] == '#' && i > 0 && (s[i-1] == ' ' || s[i-1] == '\t') {
				return strings.TrimSpace(s[:i]), nil
			}
		}
		return s, nil
	}
	value, rest, closed := strings.Cut(s[1:], s[:1])
	if !closed {
		return "", fmt.Errorf("has no closing %s", s[:1])
	}
	if rest = strings.TrimSpace(rest); rest != "" && rest[0] != '#' {
		// In A="x" y or A="x"y"z", using only the first quoted part would be wrong. A value of
		// several lines is refused, because its first quote may simply be unclosed.
		if s[len(s)-1] == s[0] && !strings.Contains(s, "\n") {
			return s[1 : len(s)-1], nil
		}
		return "", fmt.Errorf("has text after the closing quote")
	}
	return value, nil
}
