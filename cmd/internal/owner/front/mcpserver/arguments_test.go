package mcpserver

import (
	"reflect"
	"strings"
	"testing"

	"github.com/modelcontextprotocol/go-sdk/mcp"
)

func TestArgumentsAreReadAsClientsSendThem(t *testing.T) {
	want := shipInput{Name: "7", Replicas: 2, Env: map[string]string{"PORT": "80", "DEBUG": "true"}, Public: []string{"80"}, Wait: new(true)}
	for _, arguments := range []string{
		`{"name": "7", "replicas": 2, "env": {"PORT": "80", "DEBUG": "true"}, "public": ["80"], "wait": true}`,
		`{"name": 7, "replicas": 2.0, "env": {"PORT": 80, "DEBUG": true}, "public": [80], "wait": true, "cpus": 0, "path": null, "volumes": null}`,
		`{"name": "7", "replicas": "2", "env": "{\"PORT\": 80, \"DEBUG\": true}", "public": "[\"80\"]", "wait": "true", "dry_run": "false"}`,
	} {
		var got shipInput
		must(t, readArguments(schemaOf[shipInput](), []byte(arguments), &got))
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%s gives %+v", arguments, got)
		}
	}
}

func TestAWrongArgumentIsNamedWithThoseThatTheToolTakes(t *testing.T) {
	session := connect(t, "", nil)
	for _, c := range []struct {
		tool      string
		arguments map[string]any
		want      string
	}{
		{"status", map[string]any{"name": "db"}, `there is no argument \"name\"","hints":["this tool takes: instance, timeout_seconds, wait"]`},
		{"status", nil, "the argument instance is missing"},
		{"scale", map[string]any{"instance": "db", "replicas": 0}, "replicas: 0 is not between 1 and 64"},
		{"scale", map[string]any{"instance": "db", "replicas": "1.5"}, "is not a whole number"},
		{"ship", map[string]any{"dry_run": "yes"}, "is neither true nor false"},
		{"ship", map[string]any{"dry_run": "null"}, "is neither true nor false"},
		{"ship", map[string]any{"env": map[string]any{"A": nil}}, "has a value that is not a string"},
		{"exec", map[string]any{"instance": "db", "command": "ls -l"}, "is not a list"},
		{"checkpoint", map[string]any{"instance": "db", "action": "delete"}, "is not one of"},
	} {
		expectText(t, session, mcp.CallToolParams{Name: c.tool, Arguments: c.arguments}, c.want)
	}
}

func FuzzReadArguments(f *testing.F) {
	f.Add(`{"replicas": "2", "env": "{\"A\": 1}", "public": [80], "wait": null}`)
	schema := schemaOf[shipInput]()
	f.Fuzz(func(t *testing.T, arguments string) {
		var in shipInput
		err := readArguments(schema, []byte(arguments), &in)
		if err == nil && (in.Replicas < 0 || in.Replicas > 64) || err != nil && strings.HasPrefix(err.Error(), "json:") {
			t.Errorf("%q gives %+v, %v", arguments, in, err)
		}
	})
}
