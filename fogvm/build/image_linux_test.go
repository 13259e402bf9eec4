package build

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/cgi"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ulikunitz/xz"

	"github.com/formthefog/formation/fogvm/build/dockerfile"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/store/rootnode"
)

// buildImage builds a Dockerfile. The image "tiny" is the tiny base, any other is opts.Image.
func (p *project) buildImage(text string) (*Result, error) {
	p.t.Helper()
	compiled, err := dockerfile.Compile(p.t.Context(), "Dockerfile", []byte(text), dockerfile.Options{
		Arch: runtime.GOARCH,
		Pull: func(_ context.Context, ref string) (*image.Image, error) {
			if ref == "tiny:latest" {
				return &image.Image{Layers: []rootnode.Entry{p.store.base.Rootfs}}, nil
			}
			return &image.Image{Layers: p.opts.Image}, nil
		},
	})
	if err != nil {
		p.t.Fatal(err)
	}
	p.out = &recorder{}
	return BuildImage(p.t.Context(), ImageOptions{
		Plan: compiled.Plan, Dockerfile: filepath.Join(p.opts.Context, "Dockerfile"), Context: p.opts.Context, Store: p.store,
		CacheDir: p.opts.CacheDir, NoCache: p.opts.NoCache, Secrets: p.opts.Secrets, Reporter: p.out, maxLayers: p.opts.maxLayers,
	})
}

func (p *project) mustBuildImage(text string) *Result {
	p.t.Helper()
	res, err := p.buildImage(text)
	if err != nil {
		p.t.Fatalf("%v\n%s", err, p.out.output.String())
	}
	return res
}

// runIn returns the words that a command prints on the layers of a result.
func (p *project) runIn(res *Result, command string) string {
	p.t.Helper()
	reader := *p
	reader.opts.Image, reader.opts.NoCache = res.Layers, true
	reader.mustBuildImage("FROM built\nRUN " + command)
	return strings.Join(strings.Fields(reader.out.output.String()), " ")
}

// executedSteps lists the steps of the last build that were not cached.
func (p *project) executedSteps() (steps []string) {
	for i, outcome := range p.out.done {
		if !outcome.Cached {
			_, text, _ := strings.Cut(p.out.started[i], "] ")
			steps = append(steps, text)
		}
	}
	return steps
}

const fullDockerfile = `# syntax=docker/dockerfile:1
ARG BASE=tiny
FROM $BASE AS build
WORKDIR /src
RUN --mount=type=bind,source=input,target=input --mount=type=cache,target=/var/cache/tool/x,uid=33 \
    --mount=type=secret,id=token,required --mount=type=secret,id=token,env=TOKEN <<EOF
set -e
test "$(cat /run/secrets/token)" = "$TOKEN"
test "$(stat -c %u /var/cache/tool/x)" = 33
mkdir out; cat input > out/built; chown 33:50 out/built; chmod 640 out/built
EOF

FROM $BASE
RUN --mount=type=cache,target=/var/cache/tool/y --mount=type=secret,id=token --mount=type=tmpfs,target=/scratch \
    cp /run/secrets/token /var/cache/tool/y/cached && touch /scratch/x && rm -r /opt/old /etc/removeme && mkdir /opt/old /run/app
COPY --from=build /src/out /srv/
COPY --chown=www-data app /srv/app
USER www-data
WORKDIR /srv/work
RUN id -u > who
COPY last /tmp/
`

func newFullProject(t *testing.T) *project {
	p := newProject(t, map[string]string{"input": "in\n", "app/main": "main\n", "app/junk": "", "last": "1\n", ".dockerignore": "app/junk\r\n"})
	p.opts.Secrets = map[string][]byte{"token": []byte("hunter2")}
	return p
}

// As root, the test starts itself again as nobody.
func TestDockerfileGivesTheSameLayersWithAndWithoutRoot(t *testing.T) {
	testtier.NeedSlow(t)
	p := newFullProject(t)
	res := p.mustBuildImage(fullDockerfile)
	got := p.runIn(res, "cat /srv/built /srv/work/who /tmp/last; stat -c %u:%g:%a /srv/built /srv/app/main; ls /srv/app; ls /opt/old; ls /run; test ! -e /etc/removeme")
	if want := "in 33 1 33:50:640 33:33:644 main app"; got != want {
		t.Errorf("the image has %q, want %q", got, want)
	}
	mine := strings.Join(roots(res.Layers[:len(res.Layers)-1]), " ")
	if os.Geteuid() != 0 {
		t.Log("layers:", mine)
		return
	}
	out := asNobody(t, t.Name())
	if m := regexp.MustCompile(`layers: (.*)`).FindStringSubmatch(out); m == nil || m[1] != mine {
		t.Errorf("as root: %s\nas nobody:\n%s", mine, out)
	}
	for _, layer := range res.Layers[:len(res.Layers)-1] {
		if list := p.list(layer); regexp.MustCompile(`secrets|cache|scratch|resolv|hosts`).MatchString(list) {
			t.Errorf("a layer contains leftovers of a mount:\n%s", list)
		}
	}
}

func TestOnlyChangedStepsOfADockerfileRun(t *testing.T) {
	testtier.NeedSlow(t)
	p := newFullProject(t)
	first := p.mustBuildImage(fullDockerfile)
	p.opts.Secrets["token"] = []byte("rotated")
	p.write(map[string]string{"app/junk": "ignored", "unused": "", "input": "in\n"})
	if again := p.mustBuildImage(fullDockerfile); !sameLayers(first, again) || again.CachedSteps != again.Steps {
		t.Errorf("no relevant input changed, but the layers differ or steps ran: %q", p.executedSteps())
	}
	p.write(map[string]string{"last": "2\n"})
	second := p.mustBuildImage(fullDockerfile)
	if got := p.executedSteps(); !slices.Equal(got, []string{"COPY last /tmp/"}) {
		t.Errorf("after the last step's input changed, the steps %q ran, want only the last", got)
	}
	const modified = "stat -c %Y /tmp/last"
	if p.runIn(first, modified) == p.runIn(second, modified) {
		t.Error("a changed file kept its modification time, so browsers would keep their cached copy")
	}
	p.mustBuildImage(strings.Replace(fullDockerfile, "set -e", "set -eu", 1))
	if got := p.executedSteps(); len(got) != 2 {
		t.Errorf("a changed stage produced the same files: the steps %q ran, want 2 steps", got)
	}
	p.write(map[string]string{"input": "other\n"})
	if got := p.runIn(p.mustBuildImage(fullDockerfile), "cat /srv/built"); got != "other" {
		t.Errorf("after a mounted file changed, the image contains %q, want the new content", got)
	}
}

func TestDockerfileInstructionsMeanWhatDockerMeans(t *testing.T) {
	testtier.NeedSlow(t)
	files := map[string]string{
		"a.txt": "a\n", "b.txt": "b\n", "dir/sub/c.txt": "c\n", "dir/d.md": "d\n", "link@": "dir/sub/c.txt", "pages/[id].js": "id\n",
		"node_modules/x": "", "dir/node_modules/y": "", ".git/HEAD": "head\n", ".git/config": "",
		".dockerignore": "a.txt\n", "Dockerfile.dockerignore": "node_modules\n.git\n!.git/HEAD\n",
		"x.tar.gz": archiveOf(t, gzip.NewWriter), "x.tar.xz": archiveOf(t, func(w io.Writer) *xz.Writer {
			z, err := xz.NewWriter(w)
			if err != nil {
				t.Fatal(err)
			}
			return z
		}),
	}
	for name, c := range map[string]struct{ steps, command, want string }{
		"wildcards may match nothing":   {"COPY *.txt yarn.lock* none/x* /x/", "ls /x", "a.txt b.txt"},
		"a named link is followed":      {"COPY link /x", "cat /x", "c"},
		"escaped brackets":              {"COPY pages/[[]id].js /x/", "cat /x/*", "id"},
		"parents":                       {"COPY --parents dir/**/*.txt a.txt /x/", "cat /x/dir/sub/c.txt /x/a.txt; ls /x/dir", "c a sub"},
		"exclude, link and chmod":       {"COPY --link --exclude=*.md --chmod=o-r dir /x", "ls /x; stat -c %a /x/sub/c.txt", "node_modules sub 640"},
		"ignore file":                   {"COPY . /x\nCOPY .git /git", "cd /x; test ! -e node_modules && ls dir/node_modules && ls /git", "y HEAD"},
		"history only by name or mount": {"COPY . .g* /x/\nRUN --mount=target=/m cp /m/.git/HEAD /y", "test ! -e /x/.git -a ! -e /x/HEAD && cat /y", "head"},
		"through a link of the image":   {"COPY a.txt /bin/", "cat /usr/bin/a.txt; readlink /bin", "a usr/bin"},
		"inline files and scripts":      {"COPY <<EOF /x\ninline\nEOF\nRUN <<EOF\n#!/bin/sh\necho script >> /x\nEOF", "cat /x", "inline script"},
		"archives":                      {"ADD x.tar.gz a.txt /x/\nADD x.tar.xz /y", "cat /x/file /x/a.txt /y/file; stat -c %u /x/file", "tar a tar 7"},
		"a bind is read-only":           {"RUN --mount=target=/m touch /m/a.txt || echo refused > /x", "cat /x", "refused"},
		"writes to a bind are lost":     {"RUN --mount=target=/m,rw rm /m/a.txt\nRUN --mount=target=/m cp /m/a.txt /x", "cat /x", "a"},
		"a cache inside a bind":         {"RUN --mount=target=/m --mount=type=cache,target=/m/target echo in > /m/target/f\nRUN --mount=type=cache,id=/m/target,target=/c cp /c/f /x", "cat /x", "in"},
		"an optional secret":            {"RUN --mount=type=secret,id=none test ! -e /run/secrets/none && echo none > /x", "cat /x", "none"},
		"no network":                    {"RUN --network=none grep -c : /proc/net/dev > /x", "cat /x", "1"},
		"set-uid programs":              {"RUN chmod u+s /bin/id; chmod 1777 /tmp\nUSER 4242\nRUN id -u > /tmp/x", "cat /tmp/x", "0"},
		"a step that only touches":      {"RUN touch -d @1900000000 /opt/old/keep\nRUN stat -c %Y /opt/old/keep > /x", "cat /x", "1900000000"},
		"a whole stage on scratch":      {"RUN rm /etc/removeme /etc/passwd\nFROM scratch\nCOPY --from=0 / /", "ls /etc", "apt group hosts resolv.conf"},
	} {
		t.Run(name, func(t *testing.T) {
			p := newProject(t, files)
			if got := p.runIn(p.mustBuildImage("FROM tiny\n"+c.steps+"\n"), c.command); got != c.want {
				t.Errorf("%s prints %q, want %q", c.command, got, c.want)
			}
		})
	}
}

// archiveOf is a compressed tar. Its last header, by default "file", gets four bytes.
func archiveOf[W io.WriteCloser](t *testing.T, compress func(io.Writer) W, headers ...tar.Header) string {
	if len(headers) == 0 {
		headers = []tar.Header{{Name: "file", Uid: 7, Mode: 0o644, Size: 4}}
	}
	var buf bytes.Buffer
	z := compress(&buf)
	w := tar.NewWriter(z)
	for _, h := range headers {
		must(t, w.WriteHeader(&h))
	}
	_, err := w.Write([]byte("tar\n"))
	must(t, errors.Join(err, w.Close(), z.Close()))
	return buf.String()
}

func TestMistakesOfADockerfileNameTheirLine(t *testing.T) {
	p := newProject(t, map[string]string{"f": "", "hidden": "", ".dockerignore": "hidden"})
	for steps, want := range map[string]string{
		"RUN exit 1\nCOPY missing /x":                              ":3:1: COPY missing: no such file",
		"RUN exit 1\nCOPY hidden /x":                               ":3:1: COPY hidden: it is excluded by .dockerignore",
		"RUN exit 1\nRUN --mount=type=secret,id=npm,required true": ":3:1: RUN needs the secret npm",
		"COPY --from=tiny /missing /x":                             ":2:1: /missing does not exist",
		"COPY --chown=nemo f /x":                                   ":2:1: the image has no user nemo",
		"USER nemo\nRUN true":                                      ":3:1: USER nemo: the image has no such user",
		"RUN --mount=source=f,target=/opt true":                    ":2:1: RUN cannot mount /opt",
		"\nRUN exit 7":                                             ":3:1: step 1 of 1 failed with exit code 7",
	} {
		if _, err := p.buildImage("FROM tiny\n" + steps); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s\ngives %v, want %q", steps, err, want)
		}
	}
}

func TestLinksOfADockerfileNeverLeadToTheHost(t *testing.T) {
	host := t.TempDir()
	must(t, os.WriteFile(filepath.Join(host, "private"), []byte("private"), 0o644))
	p := newProject(t, map[string]string{"f": "", "out@": host, "x.tgz": archiveOf(t, gzip.NewWriter,
		tar.Header{Name: "out", Typeflag: tar.TypeSymlink, Linkname: host}, tar.Header{Name: "out/written", Size: 4})})
	linked := "FROM tiny\nRUN ln -s " + host + " /out\n"
	for _, steps := range []string{
		"COPY out/private /x", "RUN --mount=source=out,target=/m cat /m/private",
		"FROM tiny\nCOPY --from=0 /out/private /x", "FROM tiny\nRUN --mount=from=0,source=/out,target=/m cat /m/private",
	} {
		if _, err := p.buildImage(linked + steps); err == nil {
			t.Errorf("%s succeeded, so a link led to a file on the host", steps)
		}
	}
	p.mustBuildImage(linked + "RUN --mount=type=cache,target=/out/cache true\nCOPY f /out/written\nADD x.tgz /x")
	if names, err := os.ReadDir(host); err != nil || len(names) != 1 {
		t.Errorf("the build changed the host's folder, which now contains %v: %v", names, err)
	}
}

func TestAddDownloadsFilesAndRepositories(t *testing.T) {
	git, err := exec.LookPath("git")
	if err != nil {
		t.Skipf("SKIP: %v", err)
	}
	p := newProject(t, map[string]string{"repo.git/docs/page": "page\n", "file": "one\n"})
	for _, args := range []string{"init -b main", "add .", "-c user.name=test -c user.email=test@example.org -c commit.gpgsign=false commit -m first"} {
		if _, err := runGit(t.Context(), filepath.Join(p.opts.Context, "repo.git"), strings.Fields(args)); err != nil {
			t.Fatal(err)
		}
	}
	mux := http.NewServeMux()
	mux.Handle("/", http.FileServer(http.Dir(p.opts.Context)))
	mux.Handle("/repo.git/", &cgi.Handler{Path: git, Args: []string{"http-backend"}, Env: []string{"GIT_PROJECT_ROOT=" + p.opts.Context, "GIT_HTTP_EXPORT_ALL=1"}})
	server := httptest.NewServer(mux)
	defer server.Close()
	pinned := fmt.Sprintf("FROM tiny\nADD --checksum=sha256:%x %s/file /x/", sha256.Sum256([]byte("one\n")), server.URL)
	p.mustBuildImage(pinned)
	for _, content := range []string{"one", "two"} {
		p.write(map[string]string{"file": content + "\n"})
		res := p.mustBuildImage(fmt.Sprintf("FROM tiny\nADD %s/repo.git#main:docs /docs\nADD %[1]s/file /x/", server.URL))
		if got := p.runIn(res, "cat /docs/page /x/file"); got != "page "+content {
			t.Errorf("the image contains %q, but the server serves %q", got, content)
		}
	}
	p.mustBuildImage(pinned) // cached, so the changed file is not fetched
	for text, want := range map[string]string{pinned + "y": "--checksum expects", "FROM tiny\nADD " + server.URL + "/none /": "404 Not Found"} {
		if _, err := p.buildImage(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s\ngives %v, want %q", text, err, want)
		}
	}
}

func TestStepInAnOpaqueFolderOfAnImageKeepsItsFiles(t *testing.T) {
	p := newProject(t, nil)
	p.opts.Image = p.mustBuildImage("FROM tiny\nRUN rm -r /opt/old && mkdir /opt/old && touch /opt/old/first").Layers
	if got := p.runIn(p.mustBuildImage("FROM built\nRUN touch /opt/old/second"), "ls /opt/old"); got != "first second" {
		t.Errorf("/opt/old contains %q, want first and second", got)
	}
}

func TestLastStepsOfALongDockerfileAreMerged(t *testing.T) {
	p := newProject(t, nil)
	p.opts.maxLayers = 3
	res := p.mustBuildImage("FROM tiny\nRUN touch /home/a /home/b\nRUN touch /home/c\nRUN rm /home/a /home/c\nRUN touch /home/d")
	if got := p.runIn(res, "ls /home"); len(res.Layers) != 3 || got != "b d" {
		t.Errorf("%d layers with %q", len(res.Layers), got)
	}
}

func TestCacheMountLastsUntilItIsPruned(t *testing.T) {
	p := newProject(t, nil)
	p.opts.NoCache = true
	countBuilds := func() string {
		p.mustBuildImage("FROM tiny\nRUN --mount=type=cache,target=/c echo >> /c/builds; grep -c '' /c/builds")
		return strings.TrimSpace(p.out.output.String())
	}
	if got := countBuilds() + countBuilds(); got != "12" {
		t.Errorf("the counter in the cache mount printed %s over two builds, want 1 then 2", got)
	}
	if freed, err := PruneCache(t.Context(), p.opts.CacheDir, time.Now().Add(time.Hour)); err != nil || freed == 0 {
		t.Fatalf("pruning freed %d bytes: %v", freed, err)
	}
	if got := countBuilds(); got != "1" {
		t.Errorf("after pruning, the counter in the cache mount is %s, want 1", got)
	}
}

func TestFormfileBuildsOnAnImageWithMounts(t *testing.T) {
	p := newProject(t, map[string]string{"Formfile": `NAME a
NOCOPY
USER app
RUN --mount=type=bind,source=input,target=/in --mount=type=cache,target=/c,uid=77 --mount=type=secret,id=token,uid=77 touch /c/used && grep -q hunter2 /run/secrets/token && cat /in > /srv/out
`})
	p.opts.Image = p.mustBuildImage("FROM tiny\nRUN echo app:x:77:77::/:/bin/sh >> /etc/passwd\nUSER app\nWORKDIR /srv").Layers
	p.opts.File.Image, p.opts.Secrets = "built", map[string][]byte{"token": []byte("hunter2")}
	for _, input := range []string{"one", "two"} {
		p.write(map[string]string{"input": input})
		res := p.mustBuild()
		if got := p.runIn(res, "stat -c %U /srv/out; cat /srv/out; test ! -e /in -a ! -e /c"); got != "app "+input {
			t.Errorf("with the input %q the pack has %q", input, got)
		}
		if text := strings.Join(res.Warnings, "\n"); strings.Contains(text, "lost") {
			t.Errorf("a mount caused a warning about a lost file: %s", text)
		}
	}
}
