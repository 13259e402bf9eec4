package unitfiles

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guestwire"
)

func TestSystemdFiles(t *testing.T) {
	env, err := login.NewGuestEnvironment(guestwire.Config{Env: []guestwire.EnvVar{
		{Scope: "service:nginx", Key: "GREETING", Value: `100% "fog" \o/`},
		{Scope: "service:nginx", Key: "TWO", Value: "a\nb"},
		{Scope: "service:web", Key: "MINE", Value: "1"},
	}})
	check(t, err)
	files := Generate(guestwire.Config{Name: "web"}, env, []string{"systemd-gpt-auto-generator", "systemd-sysv-generator", "postgresql-generator"})
	for name, want := range map[string]string{
		"system-generators/systemd-gpt-auto-generator": "",
		"system/modprobe@.service":                     "",
		"system/nginx.service.d/10-formation.conf":     "[Service]\nEnvironment=\"GREETING=100%% \\\"fog\\\" \\\\o/\"\nEnvironment=\"TWO=a\\nb\"\n",
	} {
		if got, ok := files[name]; !ok || got != want {
			t.Errorf("%s contains %q (present: %v), want %q", name, got, ok, want)
		}
	}
	for _, name := range []string{
		"system-generators/systemd-sysv-generator", // needed by packages with only an init script
		"system-generators/postgresql-generator",   // a package's own
		"system/web.service.d/10-formation.conf",   // the application has no unit of its own name
	} {
		if _, ok := files[name]; ok {
			t.Errorf("%s is there", name)
		}
	}
	for name := range files {
		if strings.HasPrefix(name, "/") || strings.Contains(name, "..") {
			t.Errorf("the path %s is outside systemd's folder", name)
		}
	}
}

func TestFailedUnits(t *testing.T) {
	for list, want := range map[string]string{
		"": "",
		"mariadb.service loaded failed failed MariaDB 10.11 database server\n":   "mariadb.service failed; in the VM, run: systemctl status mariadb.service",
		"a.service loaded failed failed A\nb.timer loaded failed failed B b b\n": "a.service, b.timer failed; in the VM, run: systemctl --failed",
	} {
		if got := DescribeFailedUnits(list); got != want {
			t.Errorf("%q gives %q", list, got)
		}
	}
}
