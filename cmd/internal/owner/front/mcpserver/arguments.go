package mcpserver

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/google/jsonschema-go/jsonschema"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
)

// ranges has the lowest and the highest value of each number in an input.
var ranges = map[string][2]float64{
	"timeout_seconds": {1, 3600}, "answer_within_seconds": {1, 3600}, "since_seconds": {1, 366 * 86400}, "history_seconds": {60, 86400},
	"limit": {1, maxItems}, "skip": {0, 100_000}, "replicas": {1, appspec.MaxReplicas}, "back": {1, 100}, "cpus": {1, 1024},
}

func schemaOf[In any]() *jsonschema.Schema {
	schema, err := jsonschema.For[In](nil)
	if err != nil {
		panic(err) // the types are fixed, and a test lists every tool
	}
	for name, p := range schema.Properties { // any order: each is changed alone
		if r, ok := ranges[name]; ok {
			p.Minimum, p.Maximum = &r[0], &r[1]
		}
		if name == "action" {
			p.Enum = []any{actionCreate, actionRestore}
		}
		if len(p.Types) == 2 { // a list that may be null; several models accept only one type
			p.Type, p.Types = p.Types[1], nil
		}
	}
	return schema
}

// readArguments decodes the arguments of a call into in. Clients and models often send a value as a string of JSON,
// and null or 0 for an argument that they omit. It accepts these, where the SDK would refuse them without a hint.
func readArguments(schema *jsonschema.Schema, raw json.RawMessage, in any) error {
	refuse := func(format string, args ...any) error {
		return usererr.Errorf(api.ExitUsage, format, args...).Hint("this tool takes: %s", strings.Join(slices.Sorted(maps.Keys(schema.Properties)), ", "))
	}
	var given map[string]json.RawMessage
	if len(raw) > 0 && json.Unmarshal(raw, &given) != nil {
		return refuse("the arguments are not an object")
	}
	read := map[string]any{}
	for _, name := range slices.Sorted(maps.Keys(given)) {
		p := schema.Properties[name]
		if p == nil {
			return refuse("there is no argument %.80q", name)
		}
		if string(given[name]) == "null" {
			continue
		}
		v, err := readValue(p, given[name])
		if n, isNumber := v.(float64); isNumber && n == 0 && !slices.Contains(schema.Required, name) {
			continue
		} else if isNumber && p.Minimum != nil && (n < *p.Minimum || n > *p.Maximum) {
			err = fmt.Errorf("is not between %.0f and %.0f", *p.Minimum, *p.Maximum)
		}
		if err != nil {
			return refuse("%s: %.200s %w", name, given[name], err)
		}
		read[name] = v
	}
	for _, name := range schema.Required {
		if read[name] == nil {
			return refuse("the argument %s is missing", name)
		}
	}
	raw, err := json.Marshal(read)
	if err != nil {
		return err
	}
	return json.Unmarshal(raw, in)
}

// readValue returns a value of the type of p. Its error continues a sentence that starts with the value.
func readValue(p *jsonschema.Schema, raw json.RawMessage) (any, error) {
	var text string
	isText := bytes.HasPrefix(raw, []byte(`"`)) && json.Unmarshal(raw, &text) == nil
	if isText && p.Type != "string" {
		raw = []byte(text)
	}
	switch p.Type {
	case "string":
		if _, err := strconv.ParseFloat(string(raw), 64); err == nil || string(raw) == "true" || string(raw) == "false" {
			text, isText = string(raw), true // such as the port 80
		}
		if !isText {
			return nil, errors.New("is not a string")
		}
		if len(p.Enum) > 0 && !slices.Contains(p.Enum, any(text)) {
			return nil, fmt.Errorf("is not one of %q", p.Enum)
		}
		return text, nil
	case "boolean":
		var b *bool
		if json.Unmarshal(raw, &b) != nil || b == nil {
			return nil, errors.New("is neither true nor false")
		}
		return *b, nil
	case "integer":
		var n *float64
		if json.Unmarshal(raw, &n) != nil || n == nil || *n != math.Trunc(*n) {
			return nil, errors.New("is not a whole number")
		}
		return *n, nil
	case "array":
		var items []json.RawMessage
		if json.Unmarshal(raw, &items) != nil {
			return nil, errors.New(`is not a list, such as ["a", "b"]`)
		}
		list := make([]any, len(items))
		for n, item := range items {
			var err error
			if list[n], err = readValue(p.Items, item); err != nil {
				return nil, fmt.Errorf("has an item that %w", err)
			}
		}
		return list, nil
	}
	var fields map[string]json.RawMessage
	if json.Unmarshal(raw, &fields) != nil {
		return nil, errors.New(`is not an object, such as {"NAME": "value"}`)
	}
	object := map[string]any{}
	for name, field := range fields { // any order: one error is enough
		var err error
		if object[name], err = readValue(p.AdditionalProperties, field); err != nil {
			return nil, fmt.Errorf("has a value that %w", err)
		}
	}
	return object, nil
}
