package build

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/GehirnInc/crypt/sha512_crypt"

	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

func TestIgnore(t *testing.T) {
	rules, err := parseIgnore(strings.Join([]string{
		"# comment", "", "*.log", "!keep.log", "/top", "build/", "a/b", "docs/**/draft?", "**/deep", "x[0-9]y", "x[!a]z", `\#hash`, `sp\ `, "tail/**",
	}, "\n"))
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		path string
		dir  bool
		want bool
	}{
		{"a.log", false, true}, {"s/a.log", false, true}, {"keep.log", false, false}, {"s/keep.log", false, false},
		{"top", false, true}, {"s/top", false, false},
		{"build", true, true}, {"build", false, false}, {"s/build", true, true},
		{"a/b", false, true}, {"s/a/b", false, false},
		{"docs/draft1", false, true}, {"docs/x/y/draft1", false, true}, {"docs/draft12", false, false},
		{"deep", false, true}, {"x/deep", false, true},
		{"x1y", false, true}, {"xay", false, false}, {"xbz", false, true}, {"xaz", false, false},
		{"#hash", false, true}, {"# comment", false, false},
		{"sp ", false, true}, {"tail/a/b", false, true}, {"tail", true, false},
	} {
		if got := rules.matchPath(c.path, c.dir); got != c.want {
			t.Errorf("%q (dir %v): ignored %v, want %v", c.path, c.dir, got, c.want)
		}
	}
	if !rules.matchPathOrParent("build/x/y", false) {
		t.Error("a file below an ignored directory was not ignored")
	}
	for bad, want := range map[string]string{
		"[a": ".formignore:1:1: ", "x[": ".formignore:1:2: ", "[z-a]": ".formignore:1:1: ", "ok\n# [\n!/é/x[9-0]y/": ".formignore:3:6: ",
		strings.Repeat("a\n", maxIgnoreRules+1): ".formignore:2001:1: ",
	} {
		_, err := parseIgnore(bad)
		var ce *ContextError
		if !errors.As(err, &ce) || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%.20q: got %v, want %s…", bad, err, want)
		}
	}
	if rules, err := parseIgnore("\ufeffsecret\n"); err != nil || !rules.matchPath("secret", false) {
		t.Errorf("the first pattern after a byte order mark did not match: %v", err)
	}
}

func TestLargeCopiesNameWhatIsLarge(t *testing.T) {
	many := func(dir string, n int, size int64) (out []copyEntry) {
		for i := range n {
			out = append(out, copyEntry{From: fmt.Sprintf("%s/%d", dir, i), Size: size})
		}
		return out
	}
	for want, entries := range map[string][]copyEntry{
		"": many("a", 100, 1000),
		"COPY . adds 47.68MiB in 6001 files, most of it in node_modules (47.68MiB, 6000 files); list in .formignore what the app does not need": slices.Concat(
			many("node_modules/a/lib", 3000, 0), many("node_modules/b", 2999, 0), many("node_modules/c/build", 1, 50_000_000), many("src", 1, 10)),
		"COPY . adds 40MiB in 3 files, most of it in b/data (30MiB, 1 files), a (10MiB, 1 files); list in .formignore what the app does not need": slices.Concat(
			many("b/data", 1, 30<<20), many("a", 1, 10<<20), many("b", 1, 5)),
	} {
		c := &buildContext{warned: map[string]bool{}, ignoreName: ignoreFile}
		c.warnIfLarge(&formfile.Copy{Sources: []string{"."}}, &copySet{entries: entries})
		if got := strings.Join(c.warnings, "\n"); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

func TestIgnoreFilesInOtherEncodings(t *testing.T) {
	const clean = "# mine\nnode_modules\n*.log\n!keep.log\nZoë/\n"
	utf16 := []byte{0xff, 0xfe}
	for _, r := range clean {
		utf16 = append(utf16, byte(r), byte(r>>8))
	}
	for _, name := range []string{ignoreFile, dockerIgnoreFile} {
		for form, text := range map[string]string{
			"clean": clean, "a mark": "\ufeff" + clean, "CR LF": strings.ReplaceAll(clean, "\n", "\r\n"), "CR": strings.ReplaceAll(clean, "\n", "\r"),
			"UTF-16": string(utf16), "trailing blanks": strings.ReplaceAll(clean, "\n", " \t\u00a0\n"),
		} {
			dir := t.TempDir()
			must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
			out, err := Excluder(dir)
			if err != nil {
				t.Fatalf("%s, %s: %v", name, form, err)
			}
			for path, want := range map[string]bool{"node_modules": true, "node_modules/x": true, "a.log": true, "keep.log": false, "Zoë": true, "main.js": false} {
				if got := out(path, !strings.Contains(path, ".")); got != want {
					t.Errorf("%s, %s: %s excluded: %v, want %v", name, form, path, got, want)
				}
			}
		}
		dir := t.TempDir()
		must(t, os.WriteFile(filepath.Join(dir, name), []byte("a\nGr\xfcn\n"), 0o644))
		if _, err := Excluder(dir); err == nil || err.Error() != name+":2:3: not UTF-8: byte 0xfc: save the file as UTF-8 text" {
			t.Errorf("%s in a legacy code page: got %v, want an error about UTF-8", name, err)
		}
	}
}

func TestDockerIgnoreErrors(t *testing.T) {
	for bad, want := range map[string]string{
		"a\n[b\n":                               `.dockerignore:2:1: malformed pattern "[b"`,
		"!\n":                                   `.dockerignore:1:1: malformed pattern "!"`,
		strings.Repeat("a\n", maxIgnoreRules+1): ".dockerignore:1:1: more than 2000 patterns",
	} {
		var ce *ContextError
		if _, err := parseDockerIgnore(bad); !errors.As(err, &ce) || err.Error() != want {
			t.Errorf("%.20q: got %v, want %s", bad, err, want)
		}
	}
}

func TestReincludingAFolderLeavesItsIgnoredFilesOut(t *testing.T) {
	rules, err := parseIgnore("app/conf/secret\n!/app\n")
	if err != nil || !rules.matchPathOrParent("app/conf/secret", false) || rules.matchPathOrParent("app/conf/public", false) {
		t.Errorf("only app/conf/secret must be ignored, as in git: %v", err)
	}
}

func FuzzIgnore(f *testing.F) {
	for _, s := range []string{"*.log\n!a", "[!a-z]/**/x", `\`, "**", "/", "a[]b]", "[\\]"} {
		f.Add(s, "a/b.log")
	}
	f.Fuzz(func(t *testing.T, src, path string) {
		rules, err := parseIgnore(src)
		if err == nil {
			rules.matchPathOrParent(path, true)
		}
		if docker, err := parseDockerIgnore(src); err == nil {
			docker.matchPathOrParent(path, true)
			docker.mayReinclude(path)
		}
	})
}

func TestAccounts(t *testing.T) {
	base, err := readAccounts(
		strings.NewReader("root:x:0:0:root:/root:/bin/bash\nbroken\n+::::::\nwww-data:x:33:33::/:/bin/sh\nold:x:1001:100::/:/bin/sh\n"),
		strings.NewReader("root:x:0:\nwww-data:x:33:\nusers:x:100:\nclash:x:1002:\n"))
	if err != nil {
		t.Fatal(err)
	}
	add := assignUIDs([]formfile.User{{Username: "bob"}, {Username: "www-data"}, {Username: "eve"}}, base)
	for _, c := range []struct {
		chown    string
		uid, gid int
		bad      bool
	}{
		{"bob", 1000, 1000, false}, {"eve", 1003, 1003, false}, {"www-data", 33, 33, false}, {"old", 1001, 100, false},
		{"bob:users", 1000, 100, false}, {"eve:bob", 1003, 1000, false}, {"5:6", 5, 6, false}, {"5", 5, 5, false}, {"root:7", 0, 7, false},
		{"mallory", 0, 0, true}, {"bob:mallory", 0, 0, true},
	} {
		uid, gid, err := base.resolveOwner("--chown=", c.chown, add)
		if uid != c.uid || gid != c.gid || (err != nil) != c.bad {
			t.Errorf("%s: %d:%d, %v; want %d:%d", c.chown, uid, gid, err, c.uid, c.gid)
		}
	}
}

func TestMissingPackages(t *testing.T) {
	words := []string{"tre.", "tree", "tree=1.0", "tree:amd64", "libc+:amd64", "g++", "tre"}
	got, err := missingPackages(words, strings.NewReader("tree\ng++\nlibc\ntrek\n"))
	if want := []int{0, 4, 6}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}

func TestMergeEnv(t *testing.T) {
	got := mergeEnv([]string{"A=1", "B=x=y"}, []string{"C=", "A=2"}, nil)
	if want := []string{"A=2", "B=x=y", "C="}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestHashPassword(t *testing.T) {
	key := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{1}, 32))
	other := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{2}, 32))
	user := formfile.User{Username: "bob", Password: "hunter2"}
	hash := func(k ed25519.PrivateKey, pack string, u formfile.User) string {
		t.Helper()
		h, err := hashPassword(k, pack, u)
		if err != nil {
			t.Fatal(err)
		}
		return h
	}
	first := hash(key, "a", user)
	if first != hash(key, "a", user) {
		t.Error("hashing the same password twice gave different hashes")
	}
	if err := sha512_crypt.New().Verify(first, []byte("hunter2")); err != nil {
		t.Errorf("%s does not verify: %v", first, err)
	}
	salt := func(h string) string { return strings.Split(h, "$")[3] }
	eve := user
	eve.Username = "eve"
	for what, h := range map[string]string{"key": hash(other, "a", user), "pack": hash(key, "b", user), "user": hash(key, "a", eve)} {
		if salt(h) == salt(first) {
			t.Errorf("the salt does not depend on the %s", what)
		}
	}
}

func TestTail(t *testing.T) {
	var all tailBuffer
	for i := range 3000 {
		if _, err := all.Write([]byte(strings.Repeat("x", i%50) + "\n")); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := all.Write([]byte("last \xff line\n")); err != nil {
		t.Fatal(err)
	}
	s := all.String()
	if len(s) > maxTail+8 || !strings.HasSuffix(s, "\nlast \ufffd line\n") || !strings.HasPrefix(s, "x") {
		t.Errorf("wrong tail: %d bytes, starting with %q and ending with %q", len(s), s[:20], s[len(s)-20:])
	}
}

func TestTextReporter(t *testing.T) {
	var b bytes.Buffer
	r := TextReporter(&b)
	r.StepStarted(StepInfo{1, 2, "INSTALL python3"})
	r.Output([]byte("Reading package lists...\nno newline"))
	r.StepDone(StepInfo{1, 2, ""}, StepOutcome{LayerSize: 12 << 20, Duration: 1234 * time.Millisecond})
	r.StepStarted(StepInfo{2, 2, "WORKDIR /app"})
	r.StepDone(StepInfo{2, 2, ""}, StepOutcome{Cached: true})
	want := "[1/2] INSTALL python3\nReading package lists...\nno newline\n[1/2] done: 12MiB, 1.2s\n[2/2] WORKDIR /app\n[2/2] done: no changes, cached\n"
	if b.String() != want {
		t.Errorf("got:\n%s\nwant:\n%s", b.String(), want)
	}
}

// Steps with different results have different keys, and irrelevant inputs do not change a key.
func TestCacheKeys(t *testing.T) {
	base := cidOf([]byte("base"))
	key := func(text string) string {
		t.Helper()
		f, err := formfile.Parse("Formfile", []byte("NAME a\nNOCOPY\n"+text))
		if err != nil {
			t.Fatal(err)
		}
		plan := planSteps(f)
		return plan[len(plan)-1].cacheKey(base, "prev", accounts{})
	}
	ref := key("RUN make all")
	for _, same := range []string{"ENV --scope=user:bob A=1\nRUN make all", "RUN   make all", "VCPU 2\nRUN make all\nENTRYPOINT x"} {
		if key(same) != ref {
			t.Errorf("%q changed the cache key", same)
		}
	}
	for _, other := range []string{"RUN make", "RUN make  all", `RUN ["make", "all"]`, "ENV A=1\nRUN make all", "INSTALL make all"} {
		if key(other) == ref {
			t.Errorf("%q did not change the cache key", other)
		}
	}
	if a, b := key("INSTALL make"), key("ENV A=1\nINSTALL make"); a != b {
		t.Error("ENV changed the cache key of INSTALL, which does not use the environment")
	}
	copies, err := formfile.Parse("Formfile", []byte("NAME a\nCOPY . /\n"))
	if err != nil {
		t.Fatal(err)
	}
	s := planSteps(copies)[0]
	s.set = &copySet{}
	bob := func(uid, gid int) accounts { return accounts{Users: map[string]account{"bob": {uid, gid}}} }
	if ref := s.cacheKey(base, "prev", bob(1, 1)); ref == s.cacheKey(base, "prev", bob(2, 1)) || ref == s.cacheKey(base, "prev", bob(1, 2)) {
		t.Error("the cache key of COPY does not depend on the UID and GID of the home folders it may create")
	}
	layers := []rootnode.Entry{{SHA256: []byte("x")}, {SHA256: []byte("y")}}
	if mergeKey(base, layers, 2) == mergeKey(cidOf([]byte("other")), layers, 2) {
		t.Error("the cache key of merged layers does not depend on the base")
	}
}

// For any passwd and group files, the result has no empty names, and no more names than lines.
func FuzzAccounts(f *testing.F) {
	f.Add("root:x:0:0:root:/root:/bin/sh\nbad\n:::\n", "root:x:0:\nadm:x:4:root\n")
	f.Add("a:x:99999999999999999999:0:", "a:x:-1:")
	f.Fuzz(func(t *testing.T, passwd, group string) {
		a, err := readAccounts(strings.NewReader(passwd), strings.NewReader(group))
		if err == nil && (len(a.Users) > strings.Count(passwd, "\n")+1 || len(a.Groups) > strings.Count(group, "\n")+1) {
			t.Fatalf("parsed %d users and %d groups, more than the files have lines", len(a.Users), len(a.Groups))
		}
	})
}
