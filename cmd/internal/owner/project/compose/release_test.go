package compose

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	dockerspec "github.com/moby/docker-image-spec/specs-go/v1"

	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// releaseOf is the release of the service web with further keys.
func releaseOf(t *testing.T, keys string, more files) *Release {
	t.Helper()
	p := loadProject(t, web+keys, more)
	if p.IsRefused() {
		t.Fatal(p.Findings)
	}
	img := &image.Image{Name: "web"}
	c := &img.Config
	c.Entrypoint, c.Cmd = []string{"/entry"}, []string{"serve"}
	c.ExposedPorts, c.Volumes = map[string]struct{}{"80/tcp": {}}, map[string]struct{}{"/state": {}}
	c.Healthcheck = &dockerspec.HealthcheckConfig{Test: []string{"CMD", "/check"}}
	r, err := p.Services[0].NewRelease(img)
	check(t, err)
	return r
}

func asJSON(t *testing.T, v ...any) string {
	t.Helper()
	text, err := json.Marshal(v)
	check(t, err)
	return strings.ReplaceAll(string(text), `"`, "")
}

func TestKeysArriveInThePack(t *testing.T) {
	plain := asJSON(t, releaseOf(t, "", nil).Run)
	for keys, want := range map[string]string{
		"command: work 'a b'":                        "entrypoint:[/entry,work,a b]",
		"command: []":                                "entrypoint:[/entry]",
		"entrypoint: /other":                         "entrypoint:[/other]",
		"entrypoint: ''\n    command: [/x]":          "entrypoint:[/x]",
		"user: 5:6":                                  "user:5:6",
		"working_dir: /w":                            "workdir:/w",
		"stop_signal: SIGINT":                        "stop_signal:SIGINT",
		"restart: unless-stopped":                    "restart:always",
		"deploy: {restart_policy: {condition: any}}": "restart:always",
		"cpus: 1.5":                                  "vcpu:2",
		"cpu_count: 3":                               "vcpu:3",
		"mem_limit: 10m":                             "memory_bytes:134217728",
		"mem_reservation: 448m":                      "borrowed_memory_bytes:536870912",
		"mem_reservation: 1984m":                     "memory_bytes:2147483648",
		"deploy: {resources: {limits: {cpus: '4', memory: 448M}}}":                          "vcpu:4,memory_bytes:536870912",
		"x-formation: {replicate: strict copies=2}":                                         "replicate:{mode:strict,copies:2}",
		"x-formation: {replicate: off}":                                                     "replicate:{mode:off}",
		"x-formation: {disk: 2G}":                                                           "disk_bytes:2147483648",
		"healthcheck: {test: ping}":                                                         "command:[/bin/sh,-c,ping]",
		"healthcheck: {interval: 2s, timeout: 3s, retries: 4}":                              "command:[/check],interval_ms:2000,timeout_ms:3000,retries:4",
		"healthcheck: {start_period: 1m}":                                                   "start_period_s:60",
		"healthcheck: {disable: true}":                                                      "serve],restart",
		"ports: ['8080:81', '127.0.0.1:5432:5432']":                                         "expose:[{port:81,proto:tcp}]",
		"x-formation: {public: true}":                                                       "expose:[{port:80,proto:tcp,public:true}]",
		"x-formation: {public: true}\n    expose: [82]":                                     "expose:[{port:82,proto:tcp,public:true}]",
		"x-formation: {public: 83}\n    ports: [81]":                                        "expose:[{port:81,proto:tcp},{port:83,proto:tcp,public:true}]",
		"container_name: My_Web":                                                            "{name:my_web,instance:shop-web}",
		"\n  x: {image: x, hostname: h.local}":                                              "{name:h.local,instance:shop-x}",
		"networks: {default: {aliases: [a]}}":                                               "{name:a,instance:shop-web}",
		"links: [x:db]\n  x: {image: x}":                                                    "{name:db,instance:shop-x}",
		"\n  x: {image: x, depends_on: {web: {condition: service_completed_successfully}}}": "restart:never",
		"restart: 'no'": "restart:never",
		"restart: always\n  x: {image: x, depends_on: {web: {condition: service_completed_successfully}}}": "serve],restart:on-failure",
		"volumes: [/anonymous/]": "{path:/anonymous,bytes:5368709120}",
		"volumes: [./empty:/d]":  "volumes:[{path:/d,",
		"volumes: [vv:/state]\nvolumes: {vv: {x-formation: {size: 1G}}}": "volumes:[{path:/state,bytes:1073741824}]",
		"tmpfs: /t:size=1m,mode=700,uid=3":                               "{kind:tmpfs,path:/t,uid:3,mode:448,bytes:1048576}",
		"volumes: [{type: tmpfs, target: /t, tmpfs: {size: 4096}}]":      "{kind:tmpfs,path:/t,mode:1023,bytes:4096}",
		"shm_size: 1m":                          "{kind:tmpfs,path:/dev/shm",
		"secrets: [s]\nsecrets: {s: {file: f}}": "{kind:secret,path:/run/secrets/s,source:s,mode:292}",
		"secrets: [{source: s, target: /k, uid: '7', gid: '8', mode: 0400}]\nsecrets: {s: {file: f}}": "uid:7,gid:8,mode:256",
		"configs: [c]\nconfigs: {c: {file: f}}":                                                       "{kind:copy,path:/c,",
	} {
		got := asJSON(t, releaseOf(t, keys, files{"f": "x", "empty/.gitkeep": ""}).Run)
		if !strings.Contains(got, want) || strings.Contains(plain, want) {
			t.Errorf("%s\ngives %s\nwant %s, and only with these keys", keys, got, want)
		}
	}
}

func TestWorkerDoesNotWaitForThePortsOfItsImage(t *testing.T) {
	expectEqual(t, "ports", releaseOf(t, "environment: [ROLE=worker]", nil).Run.Expose, nil)
}

func TestAServiceWithoutACheckWaitsForThePortsOfItsImage(t *testing.T) {
	for keys, want := range map[string]string{
		"user: www": "80", "command: serve --fast": "80", "command: --fast": "80", "expose: [9000, 53/udp]": "9000 80",
		"command: work": "", "entrypoint: /other": "", "ports: [8080:80]": "",
	} {
		label, _ := lists.Find(releaseOf(t, keys+"\n    healthcheck: {disable: true}", nil).Run.Labels, func(l rootnode.EnvVar) bool { return l.Key == rootnode.ImagePortsLabel+"web" })
		expectEqual(t, keys, label.Value, want)
	}
}

func TestSecretsStayOutOfThePack(t *testing.T) {
	for _, keys := range []string{
		"environment: [A=$PW]", "command: -a $PW", "entrypoint: x --password hunter2", "healthcheck: {test: ping -p$PW}",
		"configs: [c]\nconfigs: {c: {content: a=$PW}}", "secrets: [s]\nsecrets: {s: {environment: PW}}", "volumes: [./.env:/app/.env]",
	} {
		r := releaseOf(t, keys, files{".env": "PW=hunter2"})
		if public := asJSON(t, r.Run, r.service); strings.Contains(public, "hunter2") || len(r.Files) > 0 {
			t.Errorf("%s: want no secret and no files in the public pack, got %s and %d files", keys, public, len(r.Files))
		}
		if !strings.Contains(fmt.Sprintf("%s %s", r.Variables, r.service.Secrets), "hunter2") {
			t.Errorf("%s: the secret value is in neither the variables nor the secrets", keys)
		}
	}
	r := releaseOf(t, `command: [-a, "", "b=$PW"]`, files{".env": "PW=hunter2"})
	var env []string
	for name, value := range r.Variables {
		env = append(env, name+"="+value)
	}
	argv, err := run.RevealArguments(r.Run.Entrypoint, env)
	expectEqual(t, fmt.Sprint("the guest's command, ", err), argv, []string{"/entry", "-a", "", "b=hunter2"})
	if _, err := run.RevealArguments(r.Run.Entrypoint, nil); err == nil {
		t.Error("RevealArguments succeeded without the secret arguments")
	}
}

func TestCopiedFolderLeavesCredentialsAndBackupsOut(t *testing.T) {
	all := files{
		"src/main.js": "", "ca.pem": "CERTIFICATE", "key.pem": "PRIVATE KEY", ".env": "A=1", "vars": "B=2",
		".git/config": "", "ignored/x": "", "node_modules/x": "", "web.backup": "age-encryption.org/v1\n-> ssh-ed25519 x",
	}
	r := releaseOf(t, "env_file: vars\n    volumes: [.:/app, /app/node_modules]", all)
	var copied, secrets []string
	for _, name := range append(sortedKeys(all), "compose.yaml") {
		if !r.Files[0].Exclude(name) {
			copied = append(copied, name)
		}
	}
	for _, f := range r.Run.Data.Seeds[0].Secrets {
		secrets = append(secrets, f.Path+" "+string(r.service.Secrets[f.Source]))
	}
	expectEqual(t, "copied", copied, []string{"ca.pem", "src/main.js"})
	expectEqual(t, "secrets", secrets, []string{".env A=1", "key.pem PRIVATE KEY", "vars B=2"})
}

func TestCopyAtAVolumeOfTheImage(t *testing.T) {
	r := releaseOf(t, "volumes: [./d:/state]", files{"d/x": ""})
	expectEqual(t, "writable", fmt.Sprint(r.Run.Volumes, r.Run.Mounts, len(r.Run.Data.Seeds)), "[/state 5G] [] 1")
	r = releaseOf(t, "volumes: [./d:/state:ro]", files{"d/x": ""})
	expectEqual(t, "read-only", fmt.Sprint(r.Run.Volumes, r.Run.Mounts), "[] [/state (copy)]")
}

func TestChangedVolumesAreReported(t *testing.T) {
	mount := func(list string) *Release { return releaseOf(t, "volumes: ["+list+"]\nvolumes: {vv: , ww: }", nil) }
	old := &rootnode.Root{Run: mount("vv:/a").Run}
	const at = "compose.yaml:4: "
	for _, c := range []struct {
		holder, mounts string
		want           []string
	}{
		{"shop-web", "vv:/a, ww:/b", nil},
		{"shop-web", "", []string{at + "warning: …/a is no longer a volume"}},
		{"shop-old", "vv:/a", []string{at + "error: …at /a in shop-old"}},
	} {
		r := mount(c.mounts)
		r.CompareVolumes(map[string]*rootnode.Root{c.holder: old})
		expectFindings(t, r.Findings, c.want...)
	}
}

func TestNewAliasChangesOnlyServicesThatUseIt(t *testing.T) {
	old := releaseOf(t, "", nil).Run
	for keys, want := range map[string]int{"": 0, "environment: [HOST=cache]": 1, "depends_on: [x]": 1, "cpus: 2": 1} {
		r := releaseOf(t, keys+"\n  x: {image: x, container_name: cache}", nil)
		check(t, r.KeepAliases(old))
		expectEqual(t, "aliases and notes with "+keys, []int{len(r.Run.Aliases), len(r.Findings)}, []int{want, 1 - want})
	}
}
