package compose

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"

	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// deployFrom runs form up in a new folder. It returns the result, and what the last service gets or "refused".
func deployFrom(t *testing.T, d Deployed, service string, local files) (Deployed, string) {
	t.Helper()
	p, err := loadProject(t, web+service, local).Inherit(t.Context(), d)
	check(t, err)
	if p.IsRefused() {
		return d, "refused"
	}
	next := Deployed{Packs: map[string]*rootnode.Root{}, Secrets: map[string]map[string][]byte{}}
	var got []string
	for _, s := range p.Services {
		r, err := s.NewRelease(&image.Image{Name: "web"})
		check(t, err)
		if text := fmt.Sprint(r.Run, p.Findings); strings.Contains(text, "tulip") {
			t.Errorf("a secret is shown in %s", text)
		}
		got = strings.Fields(r.Run.User)
		for _, name := range sortedKeys(r.Variables) {
			if name != secretsVersionVariable {
				got = append(got, strings.TrimPrefix(name, "FORM_ARGUMENT_")+"="+r.Variables[name])
			}
		}
		for _, name := range sortedKeys(s.Secrets) {
			got = append(got, string(s.Secrets[name]))
		}
		parts, err := run.PackVariables(r.Variables, 4096)
		check(t, err)
		s.Secrets[run.VariablesSecret(0)] = parts[0]
		next.Packs[s.Instance], next.Secrets[s.Instance] = &rootnode.Root{Run: r.Run}, s.Secrets
	}
	return next, strings.Join(got, " ")
}

func TestUnsetVariablesKeepTheirStoredValues(t *testing.T) {
	first := files{".env": "X=tulip\nY=pine\n", "base.env": "X=base\nZ=1\n", "ref.env": "R=\"a${X}b\"\n"}
	for _, c := range []struct {
		before, after string // after: "" if it is the same
		local         files
		want, older   string // older: for a release without inputs, if it differs
	}{
		{"environment: ['A=${X}']", "", nil, "A=tulip", ""},
		{"environment: ['A=${X}']", "", files{".env": "X="}, "A=", ""},
		{"environment: [X]", "", nil, "X=tulip", ""},
		{"environment: {X: }", "", nil, "X=tulip", ""},
		{"environment: ['A=${X:-dev}', 'B=${Y:?}']", "", nil, "A=tulip B=pine", ""},
		{"environment: ['A=${X:-${Y}}']", "", files{}, "A=tulip", ""},
		{"environment: ['A=${N:-1}']", "environment: ['A=${N:-2}']", nil, "A=2", "A=1"},
		{"environment: ['A=db://$Y:${X}@h/$$']", "", nil, "A=db://pine:tulip@h/$", ""},
		{"environment: ['A=$Y:$X']", "", files{".env": "Y=oak"}, "A=oak:tulip", ""},
		{"environment: ['A=$Y$X']", "", nil, "A=pinetulip", ""},
		{"environment: ['A=$Y$X']", "", files{".env": "Y=oak"}, "refused", ""},
		{"environment: ['A=$X@old']", "environment: ['A=$X@new']", nil, "refused", ""},
		{"environment: ['A=$X@old', X]", "environment: ['A=$X@new', X]", nil, "A=tulip@new X=tulip", ""},
		{"environment: [A=tulip]", "environment: ['A=$X']", nil, "A=tulip", ""},
		{"environment: ['A=$X']", "environment: ['B=$X']", nil, "B=tulip", "refused"},
		{"environment: ['A=$X']", "environment: [B=1]", nil, "B=1", ""},
		{"environment: ['A=$X']", "environment: ['A=$X']\n  worker: {image: w, environment: ['B=-$X']}", nil, "B=-tulip", ""},
		{"command: serve --key ${X}", "", nil, "0=--key 1=tulip", ""},
		{"command: serve --key ${X}", "command: serve --key ${X} --port 1", nil, "refused", ""},
		{"command: serve\n    healthcheck: {test: [CMD, ping, '-p$X']}", "", nil, "0=-ptulip", ""},
		{"user: ${Y:-root}", "", nil, "pine", "root"},
		{"env_file: .env", "", nil, "X=tulip Y=pine", ""},
		{"env_file: .env", "", files{".env": "Y="}, "X=tulip Y=", ""},
		{"env_file: .env", "environment: [B=1]", nil, "B=1", ""},
		{"env_file: .env", "env_file: .env\n  worker: {image: w, env_file: .env}", nil, "X=tulip Y=pine", "refused"},
		{"env_file: [base.env, {path: .env, required: false}]", "", files{"base.env": "X=base\nZ=2"}, "X=tulip Y=pine Z=2", "X=tulip Y=pine Z=1"},
		{"env_file: ref.env", "", files{"ref.env": first["ref.env"]}, "R=atulipb", ""},
		{"secrets: [s]\nsecrets: {s: {environment: X}}", "", nil, "tulip", ""},
		{"secrets: [s]\nsecrets: {s: {file: .env}}", "", nil, first[".env"], ""},
		{"configs: [c]\nconfigs: {c: {content: 'key $X'}}", "", nil, "key tulip", ""},
	} {
		d, _ := deployFrom(t, Deployed{}, c.before, first)
		after := cmp.Or(c.after, c.before)
		next, got := deployFrom(t, d, after, c.local)
		expectEqual(t, after, got, c.want)
		_, got = deployFrom(t, next, after, c.local)
		expectEqual(t, after+", again", got, c.want)
		old := &d.Packs["shop-web"].Run
		if c.after == "" && c.local == nil {
			expectEqual(t, after+": labels", fmt.Sprint(next.Packs["shop-web"].Run.Labels), fmt.Sprint(old.Labels))
		}
		old.Labels = slices.DeleteFunc(old.Labels, isLaterLabel)
		_, got = deployFrom(t, d, after, c.local)
		expectEqual(t, after+", without inputs", got, cmp.Or(c.older, c.want))
	}
}

func FuzzSolve(f *testing.F) {
	f.Add("db://$A:${B}@h/$$", "db://a:b@h/$")
	f.Add("${A:-${B}}", "x")
	f.Fuzz(func(t *testing.T, text, result string) {
		values, _ := setting{text: text}.solve(result, types.Mapping{}.Resolve, func(string) bool { return true })
		got, err := template.SubstituteWithOptions(text, types.Mapping(values).Resolve, template.WithoutLogging)
		if values != nil && err == nil && got != result && !strings.ContainsAny(text, "-+?\ufffd\u017f\u212a") { // defaults, and what compose-go takes for letters
			t.Errorf("%q with %q gives %q, want %q", text, values, got, result)
		}
	})
}
