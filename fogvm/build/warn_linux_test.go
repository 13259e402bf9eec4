package build

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/testing/testtier"
)

// warned builds a project and gives the warnings that are not the Formfile's.
func warned(t *testing.T, cache string, tree map[string]string, lines string, prepare func(dir string) error) string {
	t.Helper()
	files := map[string]string{"Formfile": "NAME a\n" + lines + "\n"}
	for k, v := range tree {
		files[k] = v
	}
	p := newProject(t, files)
	p.opts.CacheDir = cache
	if prepare != nil {
		if err := prepare(p.opts.Context); err != nil {
			t.Fatal(err)
		}
	}
	return strings.Join(p.mustBuild().Warnings, "\n")
}

func TestWarnsOfMistakesThatFailAtRunTime(t *testing.T) {
	testtier.NeedSlow(t)
	cache := cacheDir(t)
	const start = "#!/bin/sh\necho\n"
	executable := func(dir string) error { return os.Chmod(filepath.Join(dir, "start.sh"), 0o755) }
	for _, c := range []struct {
		name    string
		tree    map[string]string
		lines   string
		prepare func(string) error
		want    string
	}{
		{"a good script", map[string]string{"start.sh": start}, "COPY --chmod=755 start.sh /app/\nENTRYPOINT [\"/app/start.sh\"]", nil, ""},
		{"a script that is executable on the host", map[string]string{"start.sh": start}, "WORKDIR /app\nCOPY start.sh .\nENTRYPOINT exec ./start.sh --fast", executable, ""},
		{"Windows line endings", map[string]string{"start.sh": strings.ReplaceAll(start, "\n", "\r\n")}, "COPY --chmod=755 start.sh /app/\nENTRYPOINT [\"/app/start.sh\"]", nil,
			"ENTRYPOINT starts /app/start.sh, which has Windows line endings, so its interpreter is not found: save it with LF line endings"},
		{"Windows line endings for a shell", map[string]string{"start.sh": "echo\r\n"}, "WORKDIR /app\nCOPY start.sh .\nENTRYPOINT [\"sh\", \"start.sh\"]", nil,
			"ENTRYPOINT starts /app/start.sh, which has Windows line endings, so the shell reads a CR as part of each command: save it with LF line endings"},
		{"Windows line endings that a step fixes", map[string]string{"start.sh": strings.ReplaceAll(start, "\n", "\r\n"), "good.sh": start},
			"COPY --chmod=755 start.sh good.sh /app/\nRUN cp /app/good.sh /app/start.sh\nENTRYPOINT [\"/app/start.sh\"]", nil, ""},
		{"not executable", map[string]string{"start.sh": start}, "COPY start.sh /app/\nENTRYPOINT [\"/app/start.sh\"]", nil,
			"ENTRYPOINT starts /app/start.sh, which is not executable: write COPY --chmod=755, or chmod +x it before the build"},
		{"made executable by a step", map[string]string{"start.sh": start}, "COPY start.sh /app/\nRUN chmod +x /app/start.sh\nENTRYPOINT [\"/app/start.sh\"]", nil, ""},
		{"no interpreter", map[string]string{"start.sh": "echo\n"}, "COPY --chmod=755 start.sh /app/\nENTRYPOINT [\"/app/start.sh\"]", nil,
			"ENTRYPOINT starts /app/start.sh, which is not a program and names no interpreter: begin it with a line such as #!/bin/sh"},
		{"a byte order mark before the shebang", map[string]string{"start.sh": "\ufeff" + start}, "COPY --chmod=755 start.sh /app/\nENTRYPOINT /app/start.sh", nil,
			"ENTRYPOINT starts /app/start.sh, which begins with a byte-order mark, so its interpreter is not found: save it as UTF-8 without one"},
		{"a program of the image", nil, "NOCOPY\nENTRYPOINT [\"/bin/sleep\", \"1\"]", nil, ""},

		{"a link that leaves the copied folder", map[string]string{"api/main": "x", "api/shared@": "../shared", "shared/words": "x"}, "COPY api /app/", nil,
			"api/shared leads to ../shared, which is not in the pack: COPY that to /shared, or copy the folder above both"},
		{"a link whose target is copied too", map[string]string{"api/main": "x", "api/shared@": "../shared", "shared/words": "x"}, "COPY api /srv/api/\nCOPY shared /srv/shared/", nil, ""},
		{"a link that was saved as a text file", map[string]string{"api/main": "../x", "api/shared": "../shared", "shared/words": "x"}, "COPY api /app/", nil,
			"api/shared looks like a link to ../shared that was saved as a text file, so its target is missing there in the pack: make it a link again, and COPY both"},
		{"a link within the copied folder", map[string]string{"api/main": "x", "api/lib/again@": "../main", "api/self@": "."}, "COPY api /app/", nil, ""},
		{"a dangling link", map[string]string{"api/gone@": "nowhere"}, "COPY api /app/", nil,
			"api/gone leads to nowhere, which is not in the pack: COPY that to /app/nowhere, or copy the folder above both"},
		{"a link to a file that a step creates", map[string]string{"api/later@": "made"}, "COPY api /app/\nRUN touch /app/made", nil, ""},

		{"a folder that is empty at each start", nil, "NOCOPY\nRUN mkdir -p /run/php && touch /tmp/x && rm /tmp/x\nENTRYPOINT [\"php-fpm8.2\", \"-F\"]", nil,
			"RUN creates /run/php, which is lost: /run is empty whenever the instance starts; create it at each start: ENTRYPOINT mkdir -p /run/php && exec php-fpm8.2 -F"},
		{"a folder in /run for a non-root program", nil, "NOCOPY\nRUN mkdir -p /run/php\nUSER www-data\nENTRYPOINT php-fpm8.2 -F", nil,
			`RUN creates /run/php, which is lost: /run is empty whenever the instance starts; the line "d /run/php 0755 www-data -" in a file /etc/tmpfiles.d/php.conf creates it at each start`},
		{"a folder in /run that tmpfiles.d creates", map[string]string{"php.conf": "d /run/php 0755 www-data www-data - -\n"},
			"COPY php.conf /usr/lib/tmpfiles.d/\nRUN mkdir -p /run/php", nil, ""},
		{"a folder in /run that a service creates", map[string]string{"redis.service": "[Service]\nRuntimeDirectory=redis\n"},
			"COPY redis.service /etc/systemd/system/\nRUN mkdir -p /run/redis", nil, ""},
		{"a file in /dev/shm", nil, "NOCOPY\nRUN echo x > /dev/shm/a/b || echo x >/dev/shm/c", nil,
			"RUN creates /dev/shm/c, which is lost: /dev/shm is empty whenever the instance starts; create it at each start, in ENTRYPOINT"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := warned(t, cache, c.tree, c.lines, c.prepare); got != c.want {
				t.Errorf("got:\n%s\nwant:\n%s", got, c.want)
			}
		})
	}
}

func TestCachedStepsRepeatTheirWarnings(t *testing.T) {
	p := newProject(t, map[string]string{"Formfile": "NAME a\nNOCOPY\nRUN mkdir /run/x\n"})
	first, again := p.mustBuild(), p.mustBuild()
	if again.CachedSteps != 1 || len(again.Warnings) != 1 || again.Warnings[0] != first.Warnings[0] {
		t.Errorf("%d steps cached; the first build warned %q, the second %q; want the same warning from the cache", again.CachedSteps, first.Warnings, again.Warnings)
	}
}

func TestDockerIgnoreAppliesWithoutFormignore(t *testing.T) {
	tree := map[string]string{
		".dockerignore": "\ufeff# mine\r\nnode_modules\r\n/.env\r\n*.log\r\n!keep.log\r\ndata/*\r\n!data/seed\r\n",
		"main.js":       "x", "node_modules/a/b.js": "x", "sub/node_modules/c.js": "x", ".env": "S=1", "a.log": "x", "keep.log": "x", "sub/b.log": "x",
		"data/big": "x", "data/seed/one": "x",
	}
	got, res := copied(t, cacheDir(t), tree, "WORKDIR /app")
	want := "d0755 app\n-0644 app/.dockerignore\nd0755 app/data\nd0755 app/data/seed\n-0644 app/data/seed/one\n-0644 app/keep.log\n-0644 app/main.js\n" +
		"d0755 app/sub\n-0644 app/sub/b.log\nd0755 app/sub/node_modules\n-0644 app/sub/node_modules/c.js\n"
	if got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
	if w := strings.Join(res.Warnings, "\n"); w != ".dockerignore leaves out .env, a.log, data/big and 1 more, as there is no .formignore" {
		t.Errorf("warnings: %s", w)
	}
	tree[".formignore"] = "main.js\n"
	if got, _ := copied(t, cacheDir(t), tree, "WORKDIR /app"); !strings.Contains(got, "node_modules/a/b.js") || strings.Contains(got, "main.js") {
		t.Errorf("with a .formignore:\n%s", got)
	}
}

func TestLargeCopyNamesItsBiggestFolders(t *testing.T) {
	got := warned(t, cacheDir(t), map[string]string{"main.js": "x", "web/node_modules/a/big": "x", "web/node_modules/b/big": "x", "web/x": "x"}, "WORKDIR /app", func(dir string) error {
		for _, f := range []string{"a", "b"} {
			if err := os.Truncate(filepath.Join(dir, "web/node_modules", f, "big"), 20<<20); err != nil {
				return err
			}
		}
		return nil
	})
	if want := "COPY . adds 40MiB in 4 files, most of it in web/node_modules (40MiB, 2 files); list in .formignore what the app does not need"; got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}
