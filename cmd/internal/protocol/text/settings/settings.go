// Package settings reads a flat, hand-written TOML file into a struct.
//
// Guarantees:
//   - Unknown keys are errors. Every error has the form FILE:LINE:COL: message, names the key and,
//     where possible, suggests the corrected line.
//   - Unambiguous other spellings are accepted. A string in place of a list is a list of one, an
//     empty string is an empty list, and a number or a boolean may be quoted.
//   - The file may have any encoding that package textfile reads. Non-breaking spaces outside
//     quotes count as spaces.
//
// Not guaranteed: that a value is in range. The caller checks that.
package settings

import (
	"bytes"
	"encoding"
	"errors"
	"fmt"
	"maps"
	"reflect"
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
	f := &reader{file: file, fields: fieldsOf(reflect.TypeOf(into).Elem())}
	doc, err := f.normalizeValues([]byte(text))
	if err != nil {
		return err
	}
	dec := toml.NewDecoder(bytes.NewReader(doc))
	dec.DisallowUnknownFields()
	return f.describeError(dec.Decode(into))
}

// reader holds the state of one Decode call.
type reader struct {
	file   string
	fields map[string]field // by key
	blanks int              // non-breaking spaces replaced so far
}

// field describes a struct field. Messages never show a value tagged settings:"secret".
type field struct {
	typ    reflect.Type // if embedded, its MethodByName would make the linker keep every exported method
	secret bool
}

// displayValue shortens or hides a value for a message.
func (f field) displayValue(s string) string {
	if f.secret {
		return "…"
	}
	if r := []rune(s); len(r) > 60 {
		s = string(r[:60]) + "…"
	}
	return strings.ReplaceAll(s, "\n", " ")
}

func fieldsOf(t reflect.Type) map[string]field {
	out := map[string]field{}
	for i := range t.NumField() {
		tag := t.Field(i).Tag
		if key, _, _ := strings.Cut(tag.Get("toml"), ","); key != "" && key != "-" {
			out[key] = field{t.Field(i).Type, tag.Get("settings") == "secret"}
		}
	}
	return out
}

// errorAt returns an error with the position of the byte offset off in doc.
func (f *reader) errorAt(doc []byte, off int, format string, args ...any) error {
	line, col := textfile.Position(string(doc), off)
	return fmt.Errorf("%s:%d:%d: %s", f.file, line, col, fmt.Sprintf(format, args...))
}

// An edit replaces the bytes of doc from start to end.
type edit struct {
	start, end int
	text       string
}

// normalizeValues rewrites the accepted other spellings as the TOML that the decoder expects. The
// error lists all invalid values, or the first syntax error.
func (f *reader) normalizeValues(doc []byte) ([]byte, error) {
	p := &unstable.Parser{}
	p.Reset(doc)
	var edits []edit
	var errs []error
	top := true
	for p.NextExpression() {
		e := p.Expression()
		if e.Kind != unstable.KeyValue {
			top = false // a table, which the decoder reports as unknown
			continue
		}
		if !top {
			continue
		}
		key, from := "", 0
		parts := 0
		for it := e.Key(); it.Next(); parts++ {
			key, from = string(it.Node().Data), int(it.Node().Raw.Offset+it.Node().Raw.Length)
		}
		want, known := f.fields[strings.ToLower(key)] // the decoder ignores case too
		if !known || parts > 1 {
			continue
		}
		to := int(e.Raw.Offset + e.Raw.Length)
		from += bytes.IndexByte(doc[from:to], '=') + 1
		from += len(doc[from:to]) - len(bytes.TrimLeft(doc[from:to], " \t"))
		text, err := normalizeValue(want, e.Value(), string(doc[from:to]))
		if err != nil {
			errs = append(errs, f.errorAt(doc, from, "%s: %v", key, err))
		} else if text != "" {
			edits = append(edits, edit{from, to, text})
		}
	}
	if err := p.Error(); err != nil {
		return f.recoverFromSyntaxError(doc, err)
	}
	if len(errs) > 0 {
		return nil, errors.Join(errs...)
	}
	for _, e := range slices.Backward(edits) {
		doc = slices.Concat(doc[:e.start], []byte(e.text), doc[e.end:])
	}
	return doc, nil
}

var textType = reflect.TypeFor[encoding.TextUnmarshaler]()

// normalizeValue returns v as TOML of the wanted type, or "" if raw needs no change.
func normalizeValue(want field, v *unstable.Node, raw string) (string, error) {
	text := strings.TrimSpace(string(v.Data))
	isText := v.Kind == unstable.String
	switch {
	case reflect.PointerTo(want.typ).Implements(textType):
		if v.Kind == unstable.Array || v.Kind == unstable.InlineTable {
			return "", errors.New("expected one value, not a list")
		}
		if !isText { // the decoder would store a bare number without calling UnmarshalText
			return strconv.Quote(text), nil
		}
	case want.typ.Kind() == reflect.Slice:
		switch {
		case isText && text == "":
			return "[]", nil
		case isText:
			return "[" + raw + "]", nil
		case v.Kind != unstable.Array:
			return "", fmt.Errorf("expected a list of strings: [%s]", strconv.Quote(want.displayValue(raw)))
		}
		for it := v.Children(); it.Next(); {
			if e := it.Node(); e.Kind != unstable.String && e.Kind != unstable.Comment {
				return "", fmt.Errorf("expected a list of strings, each in double quotes; %s is not a string", want.displayValue(string(e.Data)))
			}
		}
	case want.typ.Kind() == reflect.Bool:
		b, ok := parseBool(text)
		switch {
		case v.Kind == unstable.Bool:
		case ok && (isText || v.Kind == unstable.Integer):
			return strconv.FormatBool(b), nil
		default:
			return "", fmt.Errorf("expected true or false, not %s", want.displayValue(raw))
		}
	case want.typ.Kind() == reflect.Int:
		n, err := strconv.ParseFloat(text, 64)
		switch {
		case v.Kind == unstable.Integer:
		case (isText || v.Kind == unstable.Float) && err == nil && n == float64(int64(n)):
			return strconv.FormatInt(int64(n), 10), nil
		default:
			return "", fmt.Errorf("expected a whole number, not %s", want.displayValue(raw))
		}
	case want.typ.Kind() == reflect.String && !isText:
		if v.Kind == unstable.Array || v.Kind == unstable.InlineTable {
			return "", errors.New("expected one string, not a list")
		}
		return "", fmt.Errorf("expected a string in double quotes: %q", want.displayValue(raw))
	}
	return "", nil
}

func parseBool(s string) (v, ok bool) {
	switch strings.ToLower(s) {
	case "true", "yes", "on", "1":
		return true, true
	case "false", "no", "off", "0":
		return false, true
	}
	return false, false
}

// describeError adds the position and a readable message to an error of the decoder.
func (f *reader) describeError(err error) error {
	var strict *toml.StrictMissingError
	var bad *toml.DecodeError
	switch {
	case err == nil:
		return nil
	case errors.As(err, &strict):
		var errs []error
		for i := range strict.Errors {
			row, col := strict.Errors[i].Position()
			key := strings.Join(strict.Errors[i].Key(), ".")
			line := fmt.Sprintf("%s:%d:%d: unknown key %q", f.file, row, col, key)
			if near := spell.Nearest(strings.ReplaceAll(key, "_", "-"), slices.Sorted(maps.Keys(f.fields))); near != "" {
				line += fmt.Sprintf("; did you mean %q?", near)
			}
			errs = append(errs, errors.New(line))
		}
		return errors.Join(errs...)
	case errors.As(err, &bad):
		row, col := bad.Position()
		msg := strings.TrimPrefix(bad.Error(), "toml: ")
		if key := strings.Join(bad.Key(), "."); key != "" && !strings.Contains(msg, key) {
			msg = key + ": " + msg
		}
		return fmt.Errorf("%s:%d:%d: %s", f.file, row, col, msg)
	}
	return fmt.Errorf("%s: %w", f.file, err)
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
