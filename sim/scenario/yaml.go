package scenario

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"reflect"
	"regexp"
	"strings"
	"unicode"

	"go.yaml.in/yaml/v4"
)

var (
	unknownField = regexp.MustCompile(`^field (.*) not found in type scenario\.(\w+)$`)
	wrongKind    = regexp.MustCompile("^cannot construct !!\\w+ (`.*` )?into (.*)$")
)

var (
	hardBlanks  = regexp.MustCompile(`(?m)^([\p{Z}\t]*(?:-\p{Z}+)?[\w-]+:)[ \t]*[\x{a0}\x{202f}\x{2007}]+[ \t]*`)
	singleWord  = regexp.MustCompile(`(?m)^( *(?:tiers|sometimes):[ \t]+)(["']?[A-Za-z][\w-]*["']?)([ \t]*(?:#.*)?)$`)
	quotedValue = regexp.MustCompile(`(?m)^([ \t]*(?:- +)?[\w-]+:[ \t]+)(?:'(-?[0-9][0-9.]*|true|false)'|"(-?[0-9][0-9.]*|true|false)")([ \t]*(?:#.*)?)$`)
)

// normalizeValues replaces a non-breaking space after a key's colon, removes the quotes around
// numbers, true and false, and turns a single word into a list of one. It keeps the line numbers.
func normalizeValues(text string) string {
	text = quotedValue.ReplaceAllString(hardBlanks.ReplaceAllString(text, "$1 "), "$1$2$3$4")
	return singleWord.ReplaceAllString(text, "$1[$2]$3")
}

func explainYAMLError(raw []byte, err error) error {
	if list, ok := errors.AsType[*yaml.LoadErrors](err); ok {
		var out []error
		for _, e := range list.Errors {
			text := e.Message
			if m := unknownField.FindStringSubmatch(text); m != nil {
				text = fmt.Sprintf("field %s not found%s", m[1], suggestKey(m[1]))
			} else if m := wrongKind.FindStringSubmatch(text); m != nil {
				text = fmt.Sprintf("%s is not %s", cmp.Or(strings.TrimSpace(m[1]), "this"), describeType(m[2]))
			}
			out = append(out, fmt.Errorf("line %d: %s", e.Mark.Line, text))
		}
		return errors.Join(out...)
	}
	if syntax, ok := errors.AsType[*yaml.LoadError](err); ok {
		if no := findTabIndent(raw, syntax.Mark.Line); no > 0 {
			return fmt.Errorf("line %d: indented with a tab; YAML allows only spaces", no)
		}
		return fmt.Errorf("line %d: %s", max(syntax.Mark.Line, 1), syntax.Message)
	}
	if errors.Is(err, io.EOF) {
		return errors.New("the file is empty")
	}
	return err
}

func describeType(t string) string {
	switch {
	case strings.HasPrefix(t, "int"), strings.HasPrefix(t, "uint"):
		return "a whole number"
	case strings.HasPrefix(t, "float"):
		return "a number"
	case t == "bool":
		return "true or false"
	case t == "time.Duration":
		return "a time such as 20s"
	case strings.HasPrefix(t, "[]"):
		return "a list"
	case t == "string":
		return "a word"
	}
	return "a group of keys"
}

// findTabIndent returns the number of a line that is indented with a tab, at or next to the given
// line, or 0.
func findTabIndent(raw []byte, at int) int {
	for i, l := range bytes.Split(raw, []byte("\n")) {
		indent := l[:len(l)-len(bytes.TrimLeftFunc(l, unicode.IsSpace))]
		if i+1 >= at-1 && i+1 <= at+1 && bytes.IndexByte(indent, '\t') >= 0 && len(indent) < len(l) {
			return i + 1
		}
	}
	return 0
}

// suggestKey suggests a key that differs only in case and separators, as for Memory_MiB or
// memoryMib.
func suggestKey(key string) string {
	for _, t := range []reflect.Type{reflect.TypeFor[Scenario](), reflect.TypeFor[Network](), reflect.TypeFor[Workload](),
		reflect.TypeFor[Expect](), reflect.TypeFor[Entry](), reflect.TypeFor[Choice](), reflect.TypeFor[Action]()} {
		for i := range t.NumField() {
			name, _, _ := strings.Cut(t.Field(i).Tag.Get("yaml"), ",")
			if name != "" && name != "-" && foldKey(name) == foldKey(key) {
				return fmt.Sprintf("; did you mean %q?", name)
			}
		}
	}
	return ""
}

func foldKey(s string) string {
	return strings.ToLower(strings.NewReplacer("-", "", "_", "").Replace(s))
}
