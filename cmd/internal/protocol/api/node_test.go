package api

import (
	"math/rand"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"testing/quick"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// hiddenNodeFields are the fields of crdt.Node that the API deliberately omits, with the reasons.
var hiddenNodeFields = map[string]string{
	"GPU":      "formd offers no GPU",
	"Named":    "Node.Operators has the same keys",
	"Full":     "the node's doctor and form manage explain show it",
	"MeshKey":  "GET /v1/mesh shows it",
	"Address4": "GET /v1/mesh shows it",
	"Epoch":    "it only orders the versions of the record",
	"Seq":      "it only orders the versions of the record",
}

func TestEveryNodeFieldReachesTheAPIOrIsHidden(t *testing.T) {
	empty := crdt.Node{Key: stmt.KeyOf(key(1))}
	operators, err := stmt.SignOperators(key(1), network, []stmt.Key{stmt.KeyOf(key(2))})
	if err != nil {
		t.Fatal(err)
	}
	n := empty
	var check func(name string, field reflect.Value)
	check = func(name string, field reflect.Value) {
		if field.Kind() == reflect.Struct && field.Field(0).CanSet() {
			for i := range field.NumField() {
				if f := field.Type().Field(i); f.IsExported() {
					check(strings.TrimPrefix(name+"."+f.Name, "."), field.Field(i))
				}
			}
			return
		}
		if name == "Operators" {
			n.Operators = operators // random bytes would fail the signature check
		} else {
			setSample(t, field)
		}
		shown := !reflect.DeepEqual(NodeFromRecord(n, network), NodeFromRecord(empty, network))
		n = empty
		if _, hidden := hiddenNodeFields[name]; !shown && !hidden {
			t.Errorf("crdt.Node.%s does not reach the API: add it to Node and NodeFromRecord in cmd/internal/protocol/api/node.go "+
				"and to docs/openapi.yaml, or list it in hiddenNodeFields in cmd/internal/protocol/api/node_test.go", name)
		} else if shown && hidden {
			t.Errorf("crdt.Node.%s reaches the API: remove it from hiddenNodeFields in cmd/internal/protocol/api/node_test.go", name)
		}
	}
	check("", reflect.ValueOf(&n).Elem())
}

// setSample sets v to a value that is not zero.
func setSample(t *testing.T, v reflect.Value) {
	sample := map[reflect.Type]any{reflect.TypeFor[netip.Addr](): netip.IPv6Loopback(), reflect.TypeFor[time.Time](): time.Unix(1, 0)}[v.Type()]
	for random := rand.New(rand.NewSource(1)); sample == nil; {
		value, ok := quick.Value(v.Type(), random)
		if !ok {
			t.Fatalf("add a sample of %s to setSample in cmd/internal/protocol/api/node_test.go", v.Type())
		}
		if !value.IsZero() {
			sample = value.Interface()
		}
	}
	v.Set(reflect.ValueOf(sample))
}
