package console

import (
	"cmp"
	"encoding"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/internal/testing/golden"
)

// The script is checked against these declarations, so a changed Go type cannot break a page unnoticed.
func TestTheScriptsTypesAreThoseOfTheRoutes(t *testing.T) {
	d := declarations{}
	d.typeOf(reflect.TypeFor[Frame]())
	d.typeOf(reflect.TypeFor[SessionInfo]())
	var out strings.Builder
	out.WriteString("// Generated from the route table. To rewrite it: REWRITE=1 go test ./cmd/internal/owner/front/console\n")
	for _, kind := range []route.Kind{route.KindRead, route.KindStream, route.KindAction, route.KindTerminal} {
		fmt.Fprintf(&out, "\ninterface %s%ss {\n", strings.ToUpper(string(kind[:1])), kind[1:])
		for _, r := range Pages(route.Machine{}) {
			if r.Kind == kind {
				fmt.Fprintf(&out, "  %q: { input: Partial<%s>; result: %s };\n", r.Name, d.typeOf(r.In), d.typeOf(r.Out))
			}
		}
		out.WriteString("}\n")
	}
	for _, space := range slices.Sorted(maps.Keys(d)) {
		fmt.Fprintf(&out, "\ndeclare namespace Go.%s {\n", space)
		for _, name := range slices.Sorted(maps.Keys(d[space])) {
			fmt.Fprintf(&out, "  interface %s %s\n", name, d[space][name])
		}
		out.WriteString("}\n")
	}
	golden.Check(t, "web/types/routes.d.ts", out.String())
}

// declarations has the bodies of TypeScript interfaces, by Go package and name.
type declarations map[string]map[string]string

// typeArguments matches what makes the name of a generic type no identifier.
var typeArguments = regexp.MustCompile(`[\[,][^\[,]*\.|\]`)

func implements[I any](t reflect.Type) bool {
	return reflect.PointerTo(t).Implements(reflect.TypeFor[I]())
}

// typeOf returns the TypeScript type of t's JSON.
func (d declarations) typeOf(t reflect.Type) string {
	switch kind := t.Kind(); {
	case kind == reflect.Pointer:
		return d.typeOf(t.Elem()) + " | null"
	case implements[encoding.TextMarshaler](t), kind == reflect.String, t == reflect.TypeFor[[]byte]():
		return "string"
	case implements[json.Marshaler](t), kind == reflect.Interface:
		return "any"
	case kind == reflect.Bool:
		return "boolean"
	case kind == reflect.Slice, kind == reflect.Array:
		return "Array<" + d.typeOf(t.Elem()) + ">"
	case kind == reflect.Map:
		return "Record<string, " + d.typeOf(t.Elem()) + ">"
	case kind != reflect.Struct:
		return "number"
	case t.Name() == "":
		return "{ " + strings.Join(d.fieldsOf(t), " ") + " }"
	}
	space, name := path.Base(t.PkgPath()), typeArguments.ReplaceAllString(t.Name(), "")
	if d[space] == nil {
		d[space] = map[string]string{}
	}
	if _, known := d[space][name]; !known {
		d[space][name] = "" // a type may contain itself
		d[space][name] = strings.Join(append([]string{"{"}, d.fieldsOf(t)...), "\n    ") + "\n  }"
	}
	return "Go." + space + "." + name
}

func (d declarations) fieldsOf(t reflect.Type) (fields []string) {
	for f := range t.Fields() {
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		switch {
		case f.Anonymous && name == "" && f.Type.Kind() == reflect.Struct:
			fields = append(fields, d.fieldsOf(f.Type)...)
		case name == "-" || !f.IsExported():
		case strings.Contains(options, "omit"):
			fields = append(fields, cmp.Or(name, f.Name)+"?: "+strings.TrimSuffix(d.typeOf(f.Type), " | null")+";")
		default:
			fields = append(fields, cmp.Or(name, f.Name)+": "+d.typeOf(f.Type)+";")
		}
	}
	return fields
}
