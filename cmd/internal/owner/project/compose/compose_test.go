package compose

import (
	"cmp"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/compose-spec/compose-go/v2/types"
)

// web begins a file; the lines that follow it are keys of its service, from line 4 on.
const web = "services:\n  web:\n    image: web\n    "

type files map[string]string

// loadProject loads the project "shop" of a compose.yaml and further files.
func loadProject(t *testing.T, text string, more files, edits ...func(*Options)) *Project {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "shop")
	for _, set := range []files{{"compose.yaml": text}, more} {
		for name, content := range set {
			name = filepath.Join(dir, name)
			check(t, cmp.Or(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte(content), 0o600)))
		}
	}
	t.Chdir(dir)
	o := Options{
		Arch:         "amd64",
		IsCredential: func(name string) bool { return filepath.Ext(name) == ".pem" },
		Excluder: func(string) (func(string, bool) bool, error) {
			return func(rel string, _ bool) bool { return rel == "ignored" }, nil
		},
	}
	for _, edit := range edits {
		edit(&o)
	}
	p, err := Load(t.Context(), o)
	check(t, err)
	return p
}

// expectFindings compares findings in order. "…" in a wanted one stands for any text.
func expectFindings(t *testing.T, got []Finding, want ...string) {
	t.Helper()
	if !slices.EqualFunc(got, want, func(f Finding, w string) bool {
		head, rest, _ := strings.Cut(w, "…")
		return strings.HasPrefix(f.String(), head) && strings.Contains(f.String(), rest)
	}) {
		t.Errorf("findings:\n%q\nwant\n%q", got, want)
	}
}

func expectEqual[T any](t *testing.T, what string, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%s: %+v, want %+v", what, got, want)
	}
}

// A newer compose-go with a further key fails here.
func TestEveryKeyHasARule(t *testing.T) {
	used := map[string]bool{}
	var walk func(reflect.Type, key)
	walk = func(typ reflect.Type, at key) {
		if _, ok := keyRules[at.String()]; ok {
			used[at.String()] = true
			return
		}
		switch typ.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Map:
			walk(typ.Elem(), at)
		case reflect.Struct:
			for name, f := range yamlFields(typ) {
				walk(f.Type, at.with(name))
			}
		default:
			t.Errorf("the compose key %s has no entry in keyRules", at)
		}
	}
	walk(reflect.TypeFor[types.Project](), nil)
	expectEqual(t, "rules that match a key", sortedKeys(used), sortedKeys(keyRules))
}

func TestFindingsNameTheirLine(t *testing.T) {
	for text, want := range map[string]string{
		"pid: host":                            "4: error: services.web.pid",
		"ipc: host":                            "4: error: services.web.ipc",
		"network_mode: host":                   "4: error: services.web.network_mode",
		"privileged: true":                     "4: note: services.web.privileged: ignored",
		"dns: [1.1.1.1]":                       "4: warning: services.web.dns: ignored",
		"platform: linux/arm64":                "4: error: …only linux/amd64",
		"user: a b":                            "4: error: services.web.user",
		"stop_signal: SIGX":                    "4: error: services.web.stop_signal",
		"working_dir: app":                     "4: error: …not absolute",
		"restart: sometimes":                   "4: error: services.web.restart",
		"scale: 65":                            "4: error: services.web.scale",
		"cpus: 500":                            "4: error: services.web.cpus",
		"mem_limit: 900g":                      "4: error: services.web.mem_limit",
		"env_file: no.env":                     "4: error: …no.env does not exist",
		"build: gone":                          "4: warning: …web is pulled",
		"hostname: localhost":                  "4: warning: services.web.hostname",
		"deploy:\n      mode: global":          "5: warning: services.web.deploy.mode",
		"x-formation:\n      pubic: true":      "5: error: …unknown key",
		"x-formation: {public: yes please}":    "4: error: …use true, false",
		"x-formation: {replicate: true}":       "4: error: …use sync, strict, async or off",
		"x-formation: {disk: 1M}":              "4: error: …from 1G",
		"ports:\n    - 53:53\n    - 53:53/udp": "6: warning: …53/udp",
		"ports:\n    - 80:81\n    - 80:82":     "6: error: …local port 80",
		"volumes:\n    - /a\n    - /var/run/docker.sock:/s": "6: error: …belongs to a host",
		"volumes: [/usr:/host]":                             "4: error: …belongs to a host",
		`volumes: ['.\pg:/data']`:                           "4: error: …part of a database",
		"volumes: [{type: bind, source: ./no, target: /n, bind: {create_host_path: false}}]": "4: error: …no does not exist",
		"networks: [p]\nnetworks: {p: {external: true}}":                                     "5: note: networks.p.external: …their full names",
		"x-formation: {public: 80/sctp}":                                                     "4: error: …53/udp",
		"\n  x: {image: Not/An Image}":                                                       "5: error: …not an image name",
		"\n  x: {image: ./saved.tar}":                                                        "5: error: …is a path",
		"volumes: [/etc]":                                                                    "4: error: …would hide",
		"volumes: [./app.conf:/app.conf]":                                                    "4: warning: …app.conf does not exist",
		"volumes: [./pg:/data]":                                                              "4: error: …part of a database",
		"volumes: [./big.pem:/key]":                                                          "4: error: …cannot be sent as a secret",
		"volumes: [./none:/init:ro]":                                                         "4: warning: …an empty folder",
		"volumes: [/etc/localtime:/etc/localtime:ro]":                                        "4: note: …set TZ",
		"volumes: [/d]\n    scale: 2":                                                        "4: warning: …volumes of its own",
		"volumes: [v:/d]":                                                                    "4: error: …Windows drive",
		"volumes: [/d]\n    configs: [d]\nconfigs: {d: {content: x}}":                        "5: error: …mounted twice",
		"volumes: [vv:/d]\n  x: {image: x, volumes: [vv:/d]}\nvolumes: {vv: }":               "2: note: …run in one VM",
		"volumes: [vv:/d]\nvolumes:\n  vv:\n    external: true":                              "7: error: volumes.vv.external",
		"secrets: [s]\nsecrets:\n  s: {file: big.pem}":                                       "6: error: …larger than 4 KiB",
		"secrets: [s]\nsecrets:\n  s: {environment: NONE}":                                   "6: error: …NONE is not set",
		"\n  WEB: {image: x, profiles: [p]}":                                                 "2: error: …would also be the instance shop-web",
		"\n  x: {build: gone}":                                                               "5: error: …cannot find gone/Dockerfile",
		// Faults that compose-go finds.
		"prots: [80]":           "4: error: …prots is not a key",
		"environment: [A: b]":   "4: error: …NAME=value",
		"ports: 80":             "4: error: …services.web.ports",
		"ports: [http]":         "4: error: …http",
		"command: ${A:?set it}": "4: error: …set it",
		"command: a ${A}":       "4: warning: the variable A is not set",
		"depends_on: [db]":      "4: error: …undefined service",
		"depends_on: [web]":     "4: error: …cycle",
		"volumes: [vv:/d]":      "4: error: …undefined volume",
		"user: a: b":            "4: error: …mapping values",
		"image: again":          "4: error: …already defined",
	} {
		t.Run(text, func(t *testing.T) {
			p := loadProject(t, web+text, files{"pg/PG_VERSION": "15", "big.pem": strings.Repeat("PRIVATE KEY", 6000)})
			expectFindings(t, p.Findings, "compose.yaml:"+want)
			expectEqual(t, "refused", p.IsRefused(), strings.Contains(want, "error:"))
		})
	}
}

func TestFindingsFollowAnchorsExtendsIncludesAndOverrides(t *testing.T) {
	p := loadProject(t, `include: [sub/more.yaml]
x-base: &base
  image: web
  pid: host
services:
  web:
    <<: *base
    ipc: private
    extends: {file: base.yaml, service: child}
`, files{
		"base.yaml":             "services:\n  child: {extends: parent}\n  parent:\n    devices: [/dev/x]\n",
		"sub/more.yaml":         "services:\n  db:\n    image: db\n\n    network_mode: host\n",
		"compose.override.yaml": "services:\n  web:\n    ipc: host\n",
	})
	expectFindings(t, p.Findings, "base.yaml:4: error: services.web.devices", "compose.override.yaml:3: error: services.web.ipc",
		"compose.yaml:4: error: services.web.pid", "sub/more.yaml:5: error: services.db.network_mode")
}

func TestMalformedFilesAreRefused(t *testing.T) {
	for _, text := range []string{
		"", "[]", "services: {}", "services: [a]", "services: {a: }", "include: [compose.yaml]", "\x00\x01",
		"services: &a {<<: *a}", web + "extends: web", web + "depends_on: [[1]]", "include: [o.yaml]\nservices: 1",
	} {
		t.Run(text, func(t *testing.T) {
			expectEqual(t, "refused", loadProject(t, text, files{"o.yaml": web}).IsRefused(), true)
		})
	}
}

func TestEnvironmentInEveryEncoding(t *testing.T) {
	for name, encode := range map[string]func(string) string{
		"plain":        func(s string) string { return s },
		"BOM and CRLF": func(s string) string { return "\ufeff" + strings.ReplaceAll(s, "\n", "\r\n") },
		"UTF-16": func(s string) string {
			b := []byte{0xff, 0xfe}
			for _, u := range utf16.Encode([]rune(s)) {
				b = append(b, byte(u), byte(u>>8))
			}
			return string(b)
		},
	} {
		p := loadProject(t, encode(web+`env_file: [a.env, {path: raw.env, format: raw}, {path: none, required: false}]
    environment: [A=$DOT, SHELL_WINS, UNSET, node.name=x]
`), files{".env": encode("DOT=dot\nSHELL_WINS=no\n"), "a.env": encode("B=${DOT}é\nA=lost\nD=$B\n"), "raw.env": encode("# x=1\nC='pa$$'\n")},
			func(o *Options) { o.Environ = []string{"SHELL_WINS=yes"} })
		expectFindings(t, p.Findings)
		expectEqual(t, name, p.Services[0].variables, map[string]string{"A": "dot", "B": "doté", "C": "'pa$$'", "D": "doté", "SHELL_WINS": "yes", "node.name": "x"})
	}
}

func TestSelectionTakesDependenciesAndProfiles(t *testing.T) {
	const text = "name: my_shop\n" + web + "\n  db: {image: db}\n  tool: {image: t, profiles: [p], depends_on: [db]}\n  bad: {image: b, profiles: [q], pid: host}"
	for want, edit := range map[string]func(*Options){
		"my-shop-db my-shop-web":  func(*Options) {},
		"my-shop-db my-shop-tool": func(o *Options) { o.Services = []string{"tool"} },
		"x-db x-tool x-web":       func(o *Options) { o.Name, o.Profiles = "x", []string{"p"} },
	} {
		p := loadProject(t, text, nil, edit)
		var got []string
		for _, s := range p.Services {
			got = append(got, s.Instance)
		}
		expectFindings(t, p.Findings)
		expectEqual(t, "instances", strings.Join(got, " "), want)
		expectEqual(t, "declared services", len(p.DeclaredInstances), 4)
	}
}

func TestServicesShareABuiltImage(t *testing.T) {
	p := loadProject(t, web+`build: {context: app, dockerfile: D, target: prod, args: [A=1, UNSET], secrets: [{source: s, target: id}], no_cache: true, pull: true}
  worker: {image: "web:latest"}
secrets: {s: {file: token}}`, files{"app/D": "FROM x", "token": "t"})
	expectFindings(t, p.Findings)
	expectEqual(t, "build", p.Services[0].Build, &Build{
		Context: "app", Dockerfile: "app/D", Target: "prod", NoCache: true, Pull: true,
		Args: map[string]string{"A": "1"}, Secrets: map[string][]byte{"id": []byte("t")},
	})
	if p.Services[1].Build != p.Services[0].Build {
		t.Error("the worker does not use the image that web builds")
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
