// Package settings reads a flat, hand-written TOML file into a struct.
//
// Guarantees:
//   - Unknown keys are errors. Every error has the form FILE:LINE:COL: message, and names the key of its line
//     and what to write. It never quotes the value of a string, which may be a ticket.
//   - A single string can replace a list, and an empty string is an empty list. A size or a duration may be a bare
//     number. docs/formd.toml promises both.
//   - The file may have any encoding that package textfile reads.
//
// Not guaranteed: that a value is in range. The caller checks that.
package settings

import (
	"encoding"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelletier/go-toml/v2"
	"github.com/pelletier/go-toml/v2/unstable"

	"github.com/formthefog/formation/internal/spell"
	"github.com/formthefog/formation/internal/textfile"
)

// Decode applies b to the struct that into points to, whose fields have toml tags. After an error
// the struct may be partly filled. file is used in messages.
func Decode(file string, b []byte, into any) error {
	text, err := textfile.Read(b)
	if err != nil {
		return fmt.Errorf("%s:%w", file, err)
	}
	types := typesByKey(into)
	text = expandShortForms(text, types)
	err = toml.NewDecoder(strings.NewReader(text)).DisallowUnknownFields().Decode(into)
	if unknown, ok := errors.AsType[*toml.StrictMissingError](err); ok {
		return describeUnknownKeys(file, unknown, types)
	}
	if bad, ok := errors.AsType[*toml.DecodeError](err); ok {
		line, col := bad.Position()
		return fmt.Errorf("%s:%d:%d: %s", file, line, col, describeMistake(text, bad, types))
	}
	if err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	return nil
}

func typesByKey(into any) map[string]reflect.Type {
	types := map[string]reflect.Type{}
	for field := range reflect.TypeOf(into).Elem().Fields() {
		if key, _, _ := strings.Cut(field.Tag.Get("toml"), ","); key != "" && key != "-" {
			types[key] = field.Type
		}
	}
	return types
}

// expandShortForms gives a single string the brackets of a list, and a bare number with a unit its quotes. The decoder
// would store that number without calling UnmarshalText, and so take seconds for nanoseconds. Its hook UnmarshalTOML
// does not fit, because it takes label.disk = "ssd" for label = "ssd".
func expandShortForms(text string, types map[string]reflect.Type) string {
	var out strings.Builder
	var p unstable.Parser
	done := 0
	for p.Reset([]byte(text)); p.NextExpression() && p.Expression().Kind == unstable.KeyValue; {
		key, value := p.Expression().Key(), p.Expression().Value()
		key.Next()
		want, isKnown := types[strings.ToLower(string(key.Node().Data))]
		isList := isKnown && want.Kind() == reflect.Slice && value.Kind == unstable.String
		isScalar := value.Kind == unstable.Integer || value.Kind == unstable.Float || value.Kind == unstable.Bool
		var expanded string
		switch {
		case isList && strings.TrimSpace(string(value.Data)) == "":
			expanded = "[]"
		case isList:
			expanded = "[" + string(p.Raw(value.Raw)) + "]"
		case isKnown && isScalar && hasOwnSyntax(want):
			expanded = strconv.Quote(string(value.Data))
		default:
			continue
		}
		out.WriteString(text[done:value.Raw.Offset] + expanded)
		done = int(value.Raw.Offset + value.Raw.Length)
	}
	return out.String() + text[done:]
}

func describeUnknownKeys(file string, unknown *toml.StrictMissingError, types map[string]reflect.Type) error {
	var errs []error
	for _, bad := range unknown.Errors {
		line, col := bad.Position()
		key := strings.Join(bad.Key(), ".")
		text := fmt.Sprintf("%s:%d:%d: unknown key %q", file, line, col, key)
		if near := spell.Nearest(strings.ReplaceAll(key, "_", "-"), slices.Sorted(maps.Keys(types))); near != "" {
			text += fmt.Sprintf("; did you mean %q?", near)
		}
		errs = append(errs, errors.New(text))
	}
	return errors.Join(errs...)
}

// startOfLine matches every line. It captures the key, which the decoder does not report with an error of syntax, and
// the quote that opens the value.
var startOfLine = regexp.MustCompile(`^[^\w"']*([\w-]*)[ \t=]*(["']?)`)

// describeMistake rewords an error of the decoder, whose own text names Go's types.
func describeMistake(text string, bad *toml.DecodeError, types map[string]reflect.Type) string {
	cause := strings.TrimPrefix(bad.Error(), "toml: ")
	line, _ := bad.Position()
	start := startOfLine.FindStringSubmatch(strings.Split(text, "\n")[line-1])
	key, isQuoted, isSyntax := start[1], start[2] != "", len(bad.Key()) == 0
	if !isSyntax {
		key = bad.Key()[0]
	}
	want, isKnown := types[strings.ToLower(key)] // the decoder ignores case too
	if !isKnown {
		return "invalid TOML: " + cause
	}
	kind, example := describeType(want)
	switch {
	case isSyntax: // a pasted line may look right, and have typographic quotes or non-breaking spaces
		return fmt.Sprintf("invalid TOML: type the line again, as in %s = %s", key, example)
	case isRepeated(text, bad):
		return cause + "; remove one of its lines"
	case isQuoted && hasOwnSyntax(want):
		return key + ": " + cause
	}
	return fmt.Sprintf("%s: expected %s, as in %[1]s = %[3]s", key, kind, example)
}

// isRepeated reports whether an error with a key also arises without a struct, and so is not about a value's type.
func isRepeated(text string, bad *toml.DecodeError) bool {
	plain, ok := errors.AsType[*toml.DecodeError](toml.Unmarshal([]byte(text), new(map[string]any)))
	return ok && plain.Error() == bad.Error()
}

func hasOwnSyntax(t reflect.Type) bool {
	return reflect.PointerTo(t).Implements(reflect.TypeFor[encoding.TextUnmarshaler]())
}

func describeType(t reflect.Type) (kind, example string) {
	switch {
	case t.Kind() == reflect.Slice:
		return "a list of strings", `["…", "…"]`
	case t.Kind() == reflect.Bool:
		return "true or false", "true"
	case t.Kind() == reflect.Int && !hasOwnSyntax(t):
		return "a whole number", "4"
	}
	return "one string", `"…"`
}

// KeyLines returns the line number of each top-level key in a file that Decode has accepted.
func KeyLines(b []byte) map[string]int {
	out := map[string]int{}
	text, err := textfile.Read(b)
	if err != nil {
		return out
	}
	p := &unstable.Parser{}
	p.Reset([]byte(text))
	for p.NextExpression() && p.Expression().Kind == unstable.KeyValue {
		e := p.Expression()
		it := e.Key()
		it.Next()
		line, _ := textfile.Position(text, int(e.Raw.Offset))
		out[strings.ToLower(string(it.Node().Data))] = line
	}
	return out
}
