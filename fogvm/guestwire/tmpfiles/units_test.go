package tmpfiles

import (
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// A service gets the folders that systemd would create for it, owned by its user.
func TestServiceFolders(t *testing.T) {
	for _, c := range []struct{ name, unit, dropIn, want, bad string }{
		{name: "redis-server.service", unit: "User=redis\nGroup=redis\nRuntimeDirectory=redis\nRuntimeDirectoryMode=2755",
			want: "d /run/redis grwxr-xr-x redis:redis replace=false"},
		{name: "a.service", unit: "RuntimeDirectory=a", want: "d /run/a -rwxr-xr-x : replace=false"},
		{name: "several.service", unit: "User = app\nRuntimeDirectory = a b/c \\\n  \"d e\"\nRuntimeDirectory=f",
			want: "d /run/a -rwxr-xr-x app: replace=false\nd /run/b/c -rwxr-xr-x app: replace=false\nd /run/d e -rwxr-xr-x app: replace=false\nd /run/f -rwxr-xr-x app: replace=false"},
		{name: "linked.service", unit: "RuntimeDirectory=a:b c::ro", want: "d /run/a -rwxr-xr-x : replace=false\nL /run/b - : replace=false /run/a\nd /run/c -rwxr-xr-x : replace=false"},
		{name: "changed.service", unit: "User=app\nRuntimeDirectory=a", dropIn: "User=\nRuntimeDirectory=\nRuntimeDirectory=b\nRuntimeDirectoryMode=0700",
			want: "d /run/b -rwx------ : replace=false"},
		{name: "for-a-while.service", unit: "DynamicUser=yes\nUser=nobody-yet\nRuntimeDirectory=a", want: "d /run/a -rwxr-xr-x : replace=false"},
		{name: "named.service", unit: "RuntimeDirectory=%p-%H", want: "d /run/named-web -rwxr-xr-x : replace=false"},
		{name: "many@.service", unit: "RuntimeDirectory=%p many-%i", want: "d /run/many -rwxr-xr-x : replace=false"},
		{name: "many@.service", unit: "User=%i\nRuntimeDirectory=many"},
		{name: "many@one.service", unit: "RuntimeDirectory=%p-%i", want: "d /run/many-one -rwxr-xr-x : replace=false"},
		{name: "running.service", unit: "RuntimeDirectory=systemd/x"},
		{name: "elsewhere.service", unit: "[Unit]\nRuntimeDirectory=a"},
		{name: "out.service", unit: "RuntimeDirectory=../etc /etc a/../../etc . a:../etc", bad: `"../etc" is not a folder below /run`},
		{name: "unknown.service", unit: "RuntimeDirectory=%?", bad: "unknown specifier %?"},
		{name: "mode.service", unit: "RuntimeDirectory=a\nRuntimeDirectoryMode=rwx", bad: `RuntimeDirectoryMode: "rwx" is not a mode`},
		{name: "torn.service", unit: "RuntimeDirectory=a\nnonsense\nRuntimeDirectory=b", want: "d /run/a -rwxr-xr-x : replace=false", bad: "the rest of the file is left out"},
	} {
		items, bad := parseService(c.name, []string{"[Unit]\nUser=x\n[Service]\n" + c.unit, "[Service]\n" + c.dropIn}, Specifiers{'H': "web"})
		var got []string
		for _, i := range items {
			got = append(got, i.formatItem())
			if i.Source != c.name {
				t.Errorf("%s: Source = %s, want the unit's name", c.name, i.Source)
			}
		}
		if strings.Join(got, "\n") != c.want {
			t.Errorf("%s:\n%s\ngot:\n%s\nwant:\n%s", c.name, c.unit, strings.Join(got, "\n"), c.want)
		}
		if len(bad) == 0 != (c.bad == "") || c.bad != "" && (!strings.HasPrefix(bad[0].Error(), c.name+": ") || !strings.Contains(bad[0].Error(), c.bad)) {
			t.Errorf("%s: errors %v, want %q", c.name, bad, c.bad)
		}
	}
}

// Units are found where systemd finds them, with their drop-ins and aliases.
func TestLoadServices(t *testing.T) {
	root := t.TempDir()
	service := func(lines string) string { return "[Service]\n" + lines + "\n" }
	for name, text := range map[string]string{
		"usr/lib/tmpfiles.d/php.conf":                      "d /run/php 0755 www-data www-data",
		"lib/systemd/system/php-fpm.service":               service("RuntimeDirectory=php"),
		"lib/systemd/system/redis.service":                 service("RuntimeDirectory=redis"),
		"usr/lib/systemd/system/own.service":               service("RuntimeDirectory=package"),
		"etc/systemd/system/own.service":                   service("RuntimeDirectory=own"),
		"usr/lib/systemd/system/masked.service":            service("RuntimeDirectory=masked"),
		"etc/systemd/system/masked.service.d/a.conf":       service("RuntimeDirectory=masked"),
		"usr/lib/systemd/system/mariadb.service":           service("User=mysql"),
		"usr/lib/systemd/system/mariadb.service.d/a.conf":  service("RuntimeDirectory=first"),
		"etc/systemd/system/mariadb.service.d/a.conf":      service("RuntimeDirectory=mysqld"),
		"etc/systemd/system/mysql.service.d/override.conf": service("RuntimeDirectoryMode=0750"),
		"etc/systemd/system/README":                        service("RuntimeDirectory=readme"),
		"lib/systemd/system/a.socket":                      "[Socket]\nListenStream=/run/a\n",
		"lib/systemd/system/big.service":                   strings.Repeat("#", maxFile+1),
	} {
		file := filepath.Join(root, name)
		check(t, os.MkdirAll(filepath.Dir(file), 0o755))
		check(t, os.WriteFile(file, []byte(text), 0o644))
	}
	for name, to := range map[string]string{
		"masked.service": os.DevNull, "mysql.service": "/lib/systemd/system/mariadb.service", "gone.service": "nowhere", "loop.service": "loop.service", "endless.service": "/dev/zero",
	} {
		check(t, os.Symlink(to, filepath.Join(root, "etc/systemd/system", name)))
	}
	items, bad := Load(root, nil)
	var got []string
	for _, i := range items {
		got = append(got, i.Source+": "+i.formatItem())
	}
	want := []string{
		"php.conf:1: d /run/php -rwxr-xr-x www-data:www-data replace=false",
		"mariadb.service: d /run/mysqld -rwxr-x--- mysql: replace=false",
		"own.service: d /run/own -rwxr-xr-x : replace=false",
		"redis.service: d /run/redis -rwxr-xr-x : replace=false",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	if len(bad) != 4 { // big, endless, gone, loop
		t.Errorf("errors %v, want 4", bad)
	}
}

// A pack cannot make the boot read units endlessly.
func TestTooManyUnits(t *testing.T) {
	root := t.TempDir()
	dir := filepath.Join(root, "lib/systemd/system")
	check(t, os.MkdirAll(dir, 0o755))
	text := "[Service]\nRuntimeDirectory=a\n" + strings.Repeat(strings.Repeat("#", 1023)+"\n", maxFile/1024-1)
	check(t, os.WriteFile(filepath.Join(dir, "a.service"), []byte(text), 0o644))
	for i := range 10 {
		check(t, os.Link(filepath.Join(dir, "a.service"), filepath.Join(dir, strings.Repeat("b", i+1)+".service")))
	}
	items, bad := Load(root, nil)
	if len(items) != 1 || len(bad) != 1 || !strings.Contains(bad[0].Error(), "larger than 4 MiB") {
		t.Errorf("items %v, errors %v; want one item and one size error", items, bad)
	}
}

func FuzzParseService(f *testing.F) {
	f.Add("a.service", "[Service]\nUser=redis\nRuntimeDirectory=redis a/b:c \\\n d\nRuntimeDirectoryMode=2755\n")
	f.Add("a@.service", "[Service]\nRuntimeDirectory=%i ../x \"\n[")
	f.Fuzz(func(t *testing.T, name, text string) {
		items, _ := parseService(name, []string{text, text}, Specifiers{'H': "../.."})
		for _, i := range items {
			if path.Clean(i.Path) != i.Path || !isVolatile(i.Path) || strings.Contains(i.Path+i.Target, "\x00") {
				t.Errorf("%q: %+v", text, i)
			}
		}
	})
}
