package tmpfiles

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func (i Item) formatItem() string {
	mode := "-"
	if i.Mode != nil {
		mode = i.Mode.String()
	}
	return strings.TrimSpace(fmt.Sprintf("%c %s %s %s:%s replace=%t %s%s", i.Kind, i.Path, mode, i.User, i.Group, i.Replace, i.Text, i.Target))
}

func TestParse(t *testing.T) {
	for line, want := range map[string]string{
		"d /run/postgresql 2775 postgres postgres - -":               "d /run/postgresql grwxrwxr-x postgres:postgres replace=false",
		"    d /run/php              0755 www-data www-data -   -\r": "d /run/php -rwxr-xr-x www-data:www-data replace=false",
		"d /run/mysqld 0755 mysql root -":                            "d /run/mysqld -rwxr-xr-x mysql:root replace=false",
		"D! /var/run/screen/ 1777 root utmp":                         "d /run/screen trwxrwxrwx root:utmp replace=false",
		"d /var/lock/app":                                            "d /run/lock/app - : replace=false",
		"d %t/%H ~0700 :app :-":                                      "d /run/web -rwx------ app: replace=false",
		`f "/run/a b" - - - - one\ttwo\x20\s%%`:                      "f /run/a b - : replace=false one\ttwo  %",
		"F /run/f 0600 1 2 - text":                                   "f /run/f -rw------- 1:2 replace=true text",
		"L+ /run/shm - - - - /dev/shm":                               "L /run/shm - : replace=true /dev/shm",
		"L /run/issue":                                               "L /run/issue - : replace=false /usr/share/factory/run/issue",
		"# d /run/x":                                                 "",
		"d /var/log/postgresql 1775 root postgres - -":               "",
		"d /run": "",
		`F! /run/nologin 0644 - - - "System is booting up."`: "",
		"d /run/systemd/seats 0755 root root -":              "",
		"d /run/systemd-like":                                "d /run/systemd-like - : replace=false",
		"z /run/log/journal 2755 root systemd-journal - -":   "",
		"a+ /run/log - - - - d:group:adm:r-x":                "",
		"f~ /run/x - - - - aGk=":                             "",
		"y /run/x":                                           `unknown type "y"`,
		`"" /run/x`:                                          "lacks a type or a path",
		"d":                                                  "lacks a type or a path",
		"d run/x":                                            "not an absolute path",
		"d /run/../etc/x":                                    "not an absolute path",
		"d /run/x 0999":                                      "not a mode such as 0755",
		"d /run/x 17777":                                     "not a mode such as 0755",
		"d /run/%j":                                          "unknown specifier %j",
		"d /run/x%":                                          "ends in a single %",
		`d "/run/x`:                                          `unclosed quote "`,
		`d /run/\q`:                                          "not a valid escape",
		"d /run/a\\x00b":                                     "not an absolute path",
	} {
		items, bad := Parse("x.conf", "\n"+line+"\n", Specifiers{'H': "web"})
		switch {
		case len(bad) > 0:
			if want == "" || !strings.HasPrefix(bad[0].Error(), "x.conf:2: ") || !strings.Contains(bad[0].Error(), want) {
				t.Errorf("%s: %v, want %q", line, bad, want)
			}
		case len(items) == 0 && want == "":
		case len(items) != 1 || items[0].formatItem() != want || items[0].Source != "x.conf:2":
			t.Errorf("%s: %+v, want %q", line, items, want)
		}
	}
}

func TestLoad(t *testing.T) {
	root := t.TempDir()
	for name, text := range map[string]string{
		"usr/lib/tmpfiles.d/b.conf":    "d /run/b/below\nd /run/b 0700\nd /run/a 0700\n",
		"usr/lib/tmpfiles.d/a.conf":    "d /run/a 0755\nbroken\nd /run/c",
		"usr/lib/tmpfiles.d/gone.conf": "d /run/gone",
		"usr/lib/tmpfiles.d/own.conf":  "d /run/package",
		"etc/tmpfiles.d/own.conf":      "d /run/own",
		"etc/tmpfiles.d/README":        "d /run/readme",
		"run/tmpfiles.d/big.conf":      strings.Repeat("#", maxFile+1),
	} {
		file := filepath.Join(root, name)
		check(t, os.MkdirAll(filepath.Dir(file), 0o755))
		check(t, os.WriteFile(file, []byte(text), 0o644))
	}
	check(t, os.Symlink(os.DevNull, filepath.Join(root, "etc/tmpfiles.d/gone.conf")))
	check(t, os.Mkdir(filepath.Join(root, "etc/tmpfiles.d/folder.conf"), 0o755))
	items, bad := Load(root, nil)
	var got []string
	for _, i := range items {
		got = append(got, i.Source+" "+i.Path)
	}
	want := []string{"a.conf:1 /run/a", "a.conf:3 /run/c", "b.conf:2 /run/b", "own.conf:1 /run/own", "b.conf:1 /run/b/below"}
	if !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
	if text := fmt.Sprint(bad); len(bad) != 3 || !strings.Contains(text, "a.conf:2: ") || !strings.Contains(text, "larger than 1 MiB") || !strings.Contains(text, "is not a regular file") {
		t.Errorf("wrong errors reported: %s", text)
	}
	if items, bad := Load(t.TempDir(), nil); len(items)+len(bad) > 0 {
		t.Errorf("of nothing: %v %v", items, bad)
	}
}

func FuzzParse(f *testing.F) {
	f.Add("d /run/postgresql 2775 postgres postgres - -\nf+ \"/run/a b\" ~0644 - - - x\\x41%t\n")
	f.Add("L+ /var/run/../x - - - - %%\\\n")
	f.Fuzz(func(t *testing.T, text string) {
		items, bad := Parse("x.conf", text, Specifiers{'H': "../.."})
		if n := strings.Count(text, "\n") + 1; len(items)+len(bad) > n {
			t.Fatalf("Parse returned %d items and %d errors for only %d lines", len(items), len(bad), n)
		}
		for _, i := range items {
			if path.Clean(i.Path) != i.Path || !isVolatile(i.Path) || strings.Contains(i.Path+i.Target, "\x00") {
				t.Errorf("%q: %+v", text, i)
			}
		}
	})
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
