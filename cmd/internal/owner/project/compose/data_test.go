package compose

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// describeLayout lists the volumes, then the views, then the other mounts.
func describeLayout(cfg rootnode.RunConfig) string {
	var words []string
	for _, v := range cfg.Volumes {
		if slices.Contains(cfg.Data.Hidden, v.Path) {
			words = append(words, "("+v.Path+")")
		} else if v.Path != "/state" && v.Path != poolVolume {
			words = append(words, v.Path)
		}
	}
	for _, v := range cfg.Data.Views {
		word := v.Path + "=" + filepath.Join(v.Volume, v.Sub)
		if v.Volume == poolVolume {
			word = v.Path + "=pool"
		}
		if v.ReadOnly {
			word += ":ro"
		}
		words = append(words, word)
	}
	for _, m := range cfg.Mounts {
		words = append(words, m.Path+":"+m.Kind)
	}
	return strings.Join(words, " ")
}

func TestWritableMountIsAVolumeWhateverTheFolderHas(t *testing.T) {
	for _, source := range []string{"./db", "./db/", "./x/../db", `.\db`, "${PWD}/db/", "${PWD}//db", "../shop/db"} {
		for _, content := range []files{nil, {"db/.gitkeep": ""}, {"db/up/.gitkeep": ""}, {"db/a.csv": "1"}} {
			p := loadProject(t, web+"volumes: ['"+source+":/data/']", content, func(o *Options) {
				dir, err := os.Getwd()
				check(t, err)
				o.Environ = []string{"PWD=" + dir}
			})
			s := p.Services[0]
			expectEqual(t, fmt.Sprint(source, content), fmt.Sprint(p.IsRefused(), s.Volumes, s.Volumes[0].Name, s.Mounts), "false [/data 5G]./db[]")
		}
	}
}

func TestLayoutOfMounts(t *testing.T) {
	local := files{"data/a": "1", "data/logs/b": "1", "app.db": "", "conf.yml": "1"}
	for mounts, want := range map[string]string{
		"./data:/data:ro":                    "/data:copy",
		"./app.db:/app.db, ./conf.yml:/c:ro": "/app.db=pool /c:copy",
		"./new.db:/app.db, ./new.yml:/c:ro":  "/app.db=pool",
		"./data:/a:ro, ./data:/b":            "/b /a=/b:ro",
		"./data/logs:/logs, ./data:/data":    "/data /logs=/data/logs",
		"./data:/data, ./data/a:/a":          "/data /a=/data/a",
		"./data:/data, ./data/a:/a:ro":       "/data /a:copy",
		".:/app:ro, ./data:/data":            "/data /app/data=/data:ro /app:copy",
		".:/app:ro, ./data:/app/data":        "/app/data /app:copy",
		"./data:/etc, ./other:/run/app":      "/etc=pool /run/app=pool",
		"vv:/a, vv:/b:ro":                    "/a /b=/a:ro",
		"vv:/a, {type: volume, source: vv, target: /b, volume: {subpath: x}}": "/a /b=/a/x",
	} {
		r := releaseOf(t, "volumes: ["+mounts+"]\nvolumes: {vv: }", local)
		got, wanted := strings.Fields(describeLayout(r.Run)), strings.Fields(want)
		slices.Sort(got)
		slices.Sort(wanted)
		expectEqual(t, mounts, got, wanted)
	}
	var many []string
	for n := range 20 {
		many = append(many, fmt.Sprintf("./d%d:/d%[1]d", n))
	}
	r := releaseOf(t, "volumes: ["+strings.Join(many, ", ")+"]", nil)
	expectEqual(t, "writable folders", len(r.service.DataPaths()), 20)
}

func TestOnlyMountsThatNeedANewNodeAskForOne(t *testing.T) {
	for mounts, want := range map[string]bool{"./empty:/d, ./full:/c:ro": false, "./full:/d": true, "./empty:/a, ./empty:/b": true, "./big.pem:/k:ro": true} {
		r := releaseOf(t, "volumes: ["+mounts+"]", files{"empty/.gitkeep": "", "full/a": "", "big.pem": strings.Repeat("PRIVATE KEY", 500)})
		expectEqual(t, mounts, r.Run.NeedsMerging(), want)
	}
}

// inheritRelease makes a service's release as form up does, for images that have no base.
func inheritRelease(t interface{ Fatal(...any) }, s *Service, img *image.Image, present map[string]*rootnode.Root) *Release {
	r, err := s.NewRelease(img)
	if err == nil {
		err = r.KeepUnmountedData(img, present)
	}
	if err != nil {
		t.Fatal(err)
	}
	r.CompareMounts(img, present, func(string) ([]string, error) { return nil, nil })
	return r
}

// update writes the compose file anew, and translates it for an instance that runs old.
func update(t *testing.T, old rootnode.RunConfig, mounts string, local files) (*Release, []Finding) {
	t.Helper()
	present := map[string]*rootnode.Root{"shop-web": {Run: old}}
	p, err := loadProject(t, web+"volumes: ["+mounts+"]\nvolumes: {vv: , ww: }", local).Inherit(t.Context(), Deployed{Packs: present})
	check(t, err)
	r := inheritRelease(t, p.Services[0], &image.Image{Name: "web"}, present)
	r.CompareVolumes(present)
	return r, append(slices.DeleteFunc(p.Findings, func(f Finding) bool { return f.Level != Refusal }), r.Findings...)
}

func TestDataStaysWhereTheServiceWroteIt(t *testing.T) {
	const at = "compose.yaml:4: "
	for _, c := range []struct{ before, after, layout, finding string }{
		{"./data:/data", "./data:/data:ro", "(/data) /data=/data:ro", ""},
		{"./data:/data", "./data/logs:/logs", "(/data) /logs=/data/logs", ""},
		{"./data/logs:/logs", "./data:/data", "/data (/logs) /data/logs=/logs", ""},
		{"./data/logs:/data", "./data:/data", "(/data) /data=pool /data/logs=/data", ""},
		{"./data:/a, ./data:/b", "./data:/b", "(/a) /b=/a", ""},
		{"./data:/data", "./other:/data", "/data=pool", at + "warning: …/data has another volume now; the data of ./data stays"},
		{"/missing/ann/data:/data", "/missing/bob/data:/data", "/data", at + "warning: …/missing/bob/data has the data of /missing/ann/data"},
		{"/data", "vv:/data", "/data", ""},
		{"./data:/a", "./data:/b", "(/a) /b=/a", at + "error: …is at /a in shop-web"},
		{"vv:/a", "vv:/b", "(/a) /b=/a", at + "error: …is at /a in shop-web"},
		{"./file:/f", "", "", at + "warning: …/f is no longer a volume"},
	} {
		old, _ := update(t, rootnode.RunConfig{}, c.before, nil)
		r, findings := update(t, old.Run, c.after, nil)
		expectEqual(t, c.before+" -> "+c.after, describeLayout(r.Run), c.layout)
		expectFindings(t, findings, slices.DeleteFunc([]string{c.finding}, func(s string) bool { return s == "" })...)
		if c.finding == "" {
			again, _ := update(t, r.Run, c.after, nil)
			expectEqual(t, "a repeated form up", again.Run, r.Run)
		}
	}
	old, _ := update(t, rootnode.RunConfig{}, "./data:/data", files{"data/a": ""})
	r, findings := update(t, old.Run, "./renamed:/data", files{"renamed/a": ""})
	expectFindings(t, findings, at+"warning: …./renamed has the data of ./data")
	expectEqual(t, "the folder was renamed", describeLayout(r.Run), "/data")

	old, _ = update(t, rootnode.RunConfig{}, "./store:/s", files{"store": "a file"})
	r, findings = update(t, old.Run, "./store:/s", nil)
	expectFindings(t, findings)
	expectEqual(t, "the file has vanished", r.Run.Data.Views, old.Run.Data.Views)
	_, findings = update(t, old.Run, "./store:/s", files{"store/a": ""})
	if !slices.ContainsFunc(findings, func(f Finding) bool { return strings.Contains(f.Text, "was a file") }) {
		t.Errorf("a file became a folder: %v", findings)
	}
	r, _ = update(t, old.Run, "", nil)
	r, findings = update(t, r.Run, "./store:/s", files{"store/a": ""})
	expectFindings(t, findings)
	expectEqual(t, "the folder, after a form up without the mount", describeLayout(r.Run), "/s")
}

func TestRemovedMountReturnsWithItsData(t *testing.T) {
	r := &Release{}
	for _, mounts := range []string{"./data/logs:/logs", "", "", "./data:/data, ./data/logs:/logs"} {
		r, _ = update(t, r.Run, mounts, nil)
	}
	expectEqual(t, "layout", describeLayout(r.Run), "/data /logs /data/logs=/logs")
}

func TestReleasedProjectKeepsItsData(t *testing.T) {
	// As acb620b3 translated .:/app, ./uploads:/app/uploads (empty then), ./pg:/state and ./app.db:/db.
	old := rootnode.RunConfig{DiskBytes: 9 << 30, Labels: []rootnode.EnvVar{{Key: "formation.volume:/app/uploads", Value: "./uploads"}},
		Volumes: []run.Volume{{Path: "/app/uploads", Bytes: 5 << 30}, {Path: "/state", Bytes: 5 << 30}},
		Mounts:  []run.Mount{{Kind: "copy", Path: "/app", Source: "/.compose/1"}, {Kind: "copy", Path: "/db", Source: "/.compose/2"}}}
	r, findings := update(t, old, ".:/app, ./uploads:/app/uploads, ./pg:/state, ./app.db:/db", files{"same": "1", "edited": "2", "uploads/a": "", "pg/a": "", "app.db": ""})
	expectFindings(t, findings)
	expectEqual(t, "volumes", fmt.Sprint(r.Run.Volumes), "[/.compose/data 1G /app 9G /app/uploads 5G /state 5G]")
	earlier := t.TempDir()
	for name, text := range (files{"1/same": "1", "1/edited": "1", "2": ""}) {
		name = filepath.Join(earlier, copiesDir, name)
		check(t, os.MkdirAll(filepath.Dir(name), 0o755))
		check(t, os.WriteFile(name, []byte(text), 0o644))
	}
	check(t, r.CompareCopies(earlier))
	carried := map[string][]run.Carry{}
	for _, s := range r.Run.Data.Seeds {
		carried[s.Target] = s.Carry
	}
	expectEqual(t, "carried", carried, map[string][]run.Carry{
		"/app": {{From: "/.compose/1", Compared: true, Edited: []string{"edited"}}}, "/db": {{From: "/.compose/2", Compared: true}}, "/app/uploads": nil, "/state": nil,
	})
}

func TestSharingDoesNotDependOnAFoldersContent(t *testing.T) {
	for mounts, want := range map[[2]string]bool{
		{"./media:/a", "./media/:/b"}: true, {"./media:/a", "./media:/b:ro"}: true, {"./media:/a", "./media/x:/b"}: true,
		{"./media:/a:ro", "./media:/b:ro"}: false, {".:/app", "./media:/b"}: false, {"./media:/a", "./media/x.conf:/b:ro"}: false,
	} {
		for _, local := range []files{nil, {"media/x.conf": "1"}} {
			p := loadProject(t, web+"volumes: ['"+mounts[0]+"']\n  x: {image: x, volumes: ['"+mounts[1]+"']}", local)
			expectEqual(t, fmt.Sprint(mounts, local), len(p.SharedVMs) == 1, want)
		}
	}
}

func TestPrivateFilesOutsideTheProjectBecomeSecrets(t *testing.T) {
	dir := t.TempDir()
	check(t, os.WriteFile(filepath.Join(dir, "app.conf"), []byte("public"), 0o644))
	check(t, os.Chmod(filepath.Join(dir, "app.conf"), 0o644))
	check(t, os.WriteFile(filepath.Join(dir, "token"), []byte("hunter2"), 0o600))
	r := releaseOf(t, "volumes: ['"+dir+":/conf:ro']", nil)
	expectEqual(t, "mounts", describeLayout(r.Run), "/conf:copy /conf/token:secret")
	expectEqual(t, "left out", []bool{r.Files[0].Exclude("app.conf"), r.Files[0].Exclude("token")}, []bool{false, true})
}

func TestLargeEnvFileIsSplitIntoSecrets(t *testing.T) {
	text := "A=" + strings.Repeat("x", 9000)
	r := releaseOf(t, "volumes: [./.env:/app/.env:ro]", files{".env": text})
	joined := ""
	for _, name := range r.Run.SecretNames() {
		joined += string(r.service.Secrets[name])
	}
	expectEqual(t, "parts, files, content", []any{r.Run.Mounts[0].Parts, len(r.Files), joined == text}, []any{3, 0, true})
}

func TestPublicPorts(t *testing.T) {
	for keys, want := range map[string]string{
		"ports: ['7001:9000/udp']\n    x-formation: {public: true}":                  "[{port:9000,proto:udp,public:true,served_as:7001}]",
		"ports: ['7001:9000/udp']\n    x-formation: {public: 7001}":                  "[{port:9000,proto:udp,public:true,served_as:7001}]",
		"ports: ['7001:7001/udp', 81]\n    x-formation: {public: true}":              "[{port:81,proto:tcp,public:true},{port:7001,proto:udp,public:true}]",
		"ports: [81, '7001:7001/udp']\n    x-formation: {public: true}":              "[{port:81,proto:tcp,public:true}]",
		"ports: ['127.0.0.1:9000:9000', '8080:80']\n    x-formation: {public: true}": "[{port:80,proto:tcp,public:true,served_as:8080}]",
		"ports: ['[::1]:53:53/udp', 81]\n    x-formation: {public: true}":            "[{port:81,proto:tcp,public:true}]",
		"ports: ['127.0.0.1:81:81', 53/udp]\n    x-formation: {public: true}":        "[{port:53,proto:udp,public:true}]",
		"ports: ['127.0.0.1:81:81']\n    x-formation: {public: 81}":                  "[{port:81,proto:tcp,public:true}]",
		"ports: [53, 53/udp]\n    x-formation: {public: 53}":                         "[{port:53,proto:tcp,public:true}]",
		"ports: [53, 53/udp, 81]\n    x-formation: {public: [53/udp, 81/tcp]}":       "[{port:53,proto:tcp},{port:53,proto:udp,public:true},{port:81,proto:tcp,public:true}]",
	} {
		expectEqual(t, keys, asJSON(t, releaseOf(t, keys, nil).Run.Expose), "["+want+"]")
	}
}

func TestServicesAreDescribedWithoutTheirVersions(t *testing.T) {
	p := loadProject(t, "services: {a: {image: 'ghost:5'}, b: {image: 'ghost:6', profiles: [x]}, c: {image: 'ghcr.io/acme/crm:1', profiles: [x]}}", nil)
	expectEqual(t, "the words", asJSON(t, p.Programs), "[[docker.io/library/ghost,ghcr.io/acme/crm]]")
}

func TestALoopbackPortOpensOnlyByItsNumber(t *testing.T) {
	img := &image.Image{Name: "web"}
	img.Config.Cmd, img.Config.ExposedPorts = []string{"/serve"}, map[string]struct{}{"80/tcp": {}}
	for _, opening := range []string{"public: true", "domain: shop.test"} {
		p := loadProject(t, web+"ports: ['127.0.0.1:8080:80']\n    x-formation: {"+opening+"}", nil)
		if r, err := p.Services[0].NewRelease(img); err == nil || !strings.Contains(err.Error(), "loopback") {
			t.Errorf("%s: got %+v, %v", opening, r, err)
		}
	}
}
