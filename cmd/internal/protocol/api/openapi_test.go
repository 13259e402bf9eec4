package api

import (
	"fmt"
	"net/netip"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/accesslog"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
)

// answers are the types of each route's 200 response, or of its events for a stream.
var answers = map[string]reflect.Type{
	"GET /v1/health": reflect.TypeFor[Health](), "GET /v1/status": reflect.TypeFor[Status](), "GET /v1/node": reflect.TypeFor[Self](),
	"GET /v1/node/refusals": reflect.TypeFor[Refusal](), "POST /v1/node/refusals": reflect.TypeFor[Refused](),
	"GET /v1/owners/{key}/publications": reflect.TypeFor[Statements](),
	"GET /v1/owners/{key}/records":      reflect.TypeFor[Statements](),
	"GET /v1/owners/{key}/vouches":      reflect.TypeFor[Statements](),
	"GET /v1/owners/{key}/sealed":       reflect.TypeFor[Statements](),
	"GET /v1/instances/{id}/details":    reflect.TypeFor[Detail](),
	"POST /v1/variables/keys":           reflect.TypeFor[VariablesKept](),
	"POST /v1/webhooks/try":             reflect.TypeFor[struct{}](),
	"POST /v1/node/shutdown":            reflect.TypeFor[Shutdown](),
	"POST /v1/node/drain":               reflect.TypeFor[DrainRequest](), "GET /v1/nodes": reflect.TypeFor[Node](), "GET /v1/nodes/names": reflect.TypeFor[NodeName](), "POST /v1/nodes/{key}/forget": reflect.TypeFor[Forgotten](), "POST /v1/nodes/{key}/operator": reflect.TypeFor[NodeOperator](), "GET /v1/peers": reflect.TypeFor[Peer](), "GET /v1/mesh": reflect.TypeFor[Mesh](),
	"GET /v1/nodes/{key}/what-if": reflect.TypeFor[explain.Forecast](),
	"GET /v1/node/flows":          reflect.TypeFor[FlowReport](),
	"GET /v1/doctor":              reflect.TypeFor[Check](), "GET /v1/instances": reflect.TypeFor[Instance](), "GET /v1/instances/{id}": reflect.TypeFor[Instance](),
	"GET /v1/instances/{id}/explain": reflect.TypeFor[Explain](), "GET /v1/instances/{id}/logs": reflect.TypeFor[LogLine](),
	"GET /v1/instances/{id}/claims": reflect.TypeFor[Statements](), "GET /v1/instances/{id}/secrets": reflect.TypeFor[Secret](),
	"POST /v1/instances/{id}/checkpoints":  reflect.TypeFor[CheckpointRequest](),
	"GET /v1/instances/{id}/access-log":    reflect.TypeFor[accesslog.Page](),
	"GET /v1/instances/{id}/sites":         reflect.TypeFor[Sites](),
	"GET /v1/instances/{id}/secrets/salts": reflect.TypeFor[SecretSalt](),
	"GET /v1/volumes":                      reflect.TypeFor[LeftVolumes](),
	"POST /v1/volumes/{volumes}/erase":     reflect.TypeFor[LeftVolumes](),
	"GET /v1/instances/{id}/disks":         reflect.TypeFor[Disk](), "GET /v1/events": reflect.TypeFor[Event](), "GET /v1/events/status": reflect.TypeFor[Event](), "GET /v1/owners/{key}/statements": reflect.TypeFor[Statements](), "GET /v1/owners/{key}/mesh": reflect.TypeFor[Statements](),
	"POST /v1/statements": reflect.TypeFor[SubmitResponse](), "GET /v1/packs": reflect.TypeFor[Pack](), "GET /v1/packs/{cid}": reflect.TypeFor[Pack](),
	"GET /v1/packs/{cid}/holders": reflect.TypeFor[Holders](), "POST /v1/packs/{cid}/fetch": reflect.TypeFor[FetchProgress](),
	"GET /v1/history": reflect.TypeFor[history.PastEvent](), "GET /v1/bases": reflect.TypeFor[Base](), "POST /v1/bases": reflect.TypeFor[Base](), "POST /v1/invites": reflect.TypeFor[Invite](),
	"GET /v1/members": reflect.TypeFor[Member](), "POST /v1/members/{key}/admit": reflect.TypeFor[Member](), "POST /v1/members/{key}/remove": reflect.TypeFor[Member](),
	"GET /v1/members/{key}/statements": reflect.TypeFor[MemberStatements](),

	"GET /v1/usage": reflect.TypeFor[ReplicaLoad](), "GET /v1/usage/history": reflect.TypeFor[LoadSeries](),
	"GET /v1/usage/receipts": reflect.TypeFor[ReceiptPage](), "GET /v1/usage/owners": reflect.TypeFor[ReceiptOwner](),
	"GET /v1/invites": reflect.TypeFor[InviteInfo](), "POST /v1/invites/{key}/revoke": reflect.TypeFor[InviteInfo](),
	"GET /v1/instances/{id}/backups": reflect.TypeFor[BackupStatus](), "POST /v1/instances/{id}/backups": reflect.TypeFor[BackupRequest](),
	"GET /v1/instances/{id}/keys": reflect.TypeFor[KeyRequests](), "POST /v1/instances/{id}/keys": reflect.TypeFor[KeyAnswered](),
	"GET /v1/instances/{id}/evidence": reflect.TypeFor[custody.Request](),
	"GET /v1/instances/{id}/jobs":     reflect.TypeFor[JobReport](), "POST /v1/instances/{id}/jobs/{job}/runs": reflect.TypeFor[JobRun](),
	"GET /v1/instances/{id}/runs/{run}/output":    reflect.TypeFor[JobOutput](),
	"POST /v1/instances/{id}/backups/check-place": reflect.TypeFor[CheckedPlace](),
}

// The document's responses and schemas match the Go types. Each property must be on one line.
func TestOpenAPISchemas(t *testing.T) {
	b, err := os.ReadFile("../../../../docs/openapi.yaml")
	if err != nil {
		t.Fatal(err)
	}
	paths, schemas, ok := strings.Cut(string(b), "\n  schemas:\n")
	if !ok {
		t.Fatal("no schemas")
	}
	documented := documentedAnswers(paths)
	for _, r := range (&server{}).routes() {
		name := r.method + " " + r.path
		if typ, ok := answers[name]; r.path != "/v1/openapi.yaml" && (!ok || documented[name] != typ.Name()) {
			t.Errorf("%s returns %v, but is documented as %q", name, typ, documented[name])
		}
	}
	want := map[string]map[string]string{}
	for _, typ := range answers {
		if typ.Name() != "" { // an empty object needs no schema
			shapes(typ, want)
		}
	}
	shapes(reflect.TypeFor[Problem](), want)
	got := documentedSchemas(schemas)
	for name := range got {
		if want[name] == nil {
			t.Errorf("no response uses the documented schema %s", name)
		}
	}
	for name, keys := range want {
		if !reflect.DeepEqual(got[name], keys) {
			t.Errorf("%s is documented as\n%v\nand sent as\n%v", name, got[name], keys)
		}
	}
}

// documentedAnswers returns the schema of each route's 200 response.
func documentedAnswers(paths string) map[string]string {
	out := map[string]string{}
	path := regexp.MustCompile(`^  (/v1/\S+):`)
	method := regexp.MustCompile(`^    (get|post):`)
	ref := regexp.MustCompile(`#/components/schemas/(\w+)`)
	route, at, answer := "", "", false
	for line := range strings.Lines(paths) {
		if m := path.FindStringSubmatch(line); m != nil {
			at, answer = m[1], false
		}
		if m := method.FindStringSubmatch(line); m != nil {
			route, answer = strings.ToUpper(m[1])+" "+at, false
		}
		if _, rest, ok := strings.Cut(line, `"200":`); ok {
			line, answer = rest, true
		}
		if m := ref.FindStringSubmatch(line); m != nil && answer && out[route] == "" {
			out[route] = m[1]
		}
	}
	return out
}

// documentedSchemas returns the properties of each schema, with their types.
func documentedSchemas(text string) map[string]map[string]string {
	out := map[string]map[string]string{}
	schema := regexp.MustCompile(`^    (\w+):\s*$`)
	property := regexp.MustCompile(`^        (\w+): \{(.*)\}\s*$`)
	name := ""
	for line := range strings.Lines(text) {
		if m := schema.FindStringSubmatch(line); m != nil {
			name = m[1]
			out[name] = map[string]string{}
		} else if m := property.FindStringSubmatch(line); m != nil {
			out[name][m[1]] = documentedType(m[2])
		}
	}
	return out
}

func documentedType(s string) string {
	ref := regexp.MustCompile(`\$ref: "#/components/schemas/(\w+)"`).FindStringSubmatch(s)
	kind := regexp.MustCompile(`^type: (\w+)`).FindStringSubmatch(s)
	switch {
	case strings.HasPrefix(s, `type: [string, "null"]`):
		return "string or null"
	case strings.HasPrefix(s, `type: [integer, "null"]`):
		return "integer or null"
	case strings.HasPrefix(s, "enum:"):
		return "string"
	case ref != nil && strings.HasPrefix(s, "type: array"):
		return "array of " + ref[1]
	case ref != nil:
		return ref[1]
	case kind != nil:
		return kind[1]
	}
	return s
}

// shapes records the JSON keys and types of typ and of the types that it contains.
func shapes(typ reflect.Type, into map[string]map[string]string) {
	if into[typ.Name()] != nil {
		return
	}
	keys := map[string]string{}
	into[typ.Name()] = keys
	for _, f := range reflect.VisibleFields(typ) {
		if !f.IsExported() || f.Anonymous {
			continue
		}
		key, option, _ := strings.Cut(f.Tag.Get("json"), ",")
		keys[key] = shape(f.Type, into)
		if strings.HasSuffix(option, "string") {
			keys[key] = "string"
		}
	}
}

func shape(typ reflect.Type, into map[string]map[string]string) string {
	switch {
	case typ == reflect.TypeFor[time.Time](), typ == reflect.TypeFor[stmt.Key](), typ == reflect.TypeFor[[]byte]():
		return "string"
	case typ.Kind() == reflect.Pointer:
		return shape(typ.Elem(), into) + " or null"
	case typ.Kind() == reflect.Struct:
		shapes(typ, into)
		return typ.Name()
	case typ.Kind() == reflect.Slice, typ.Kind() == reflect.Array:
		if e := typ.Elem(); e.Kind() == reflect.Struct && e != reflect.TypeFor[netip.Addr]() {
			return "array of " + shape(e, into)
		}
		return "array"
	case typ.Kind() == reflect.Map:
		return "object"
	case typ.Kind() == reflect.String:
		return "string"
	case typ.Kind() == reflect.Bool:
		return "boolean"
	case typ.Kind() == reflect.Float64:
		return "number"
	case typ.Kind() >= reflect.Int && typ.Kind() <= reflect.Uint64:
		return "integer"
	}
	return fmt.Sprint(typ)
}

// The document and the handler name the same endpoints.
func TestOpenAPIHasEveryRoute(t *testing.T) {
	b, err := os.ReadFile("../../../../docs/openapi.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var documented, served []string
	path := ""
	for line := range strings.Lines(string(b)) {
		if m := regexp.MustCompile(`^  (/v1/\S+):\s*$`).FindStringSubmatch(line); m != nil {
			path = m[1]
		}
		if m := regexp.MustCompile(`^    (get|post|put|delete):`).FindStringSubmatch(line); m != nil {
			documented = append(documented, strings.ToUpper(m[1])+" "+path)
		}
	}
	for _, r := range (&server{}).routes() {
		served = append(served, r.method+" "+r.path)
	}
	slices.Sort(documented)
	slices.Sort(served)
	if !slices.Equal(documented, served) {
		t.Errorf("documented %q\nserved     %q", documented, served)
	}
}
