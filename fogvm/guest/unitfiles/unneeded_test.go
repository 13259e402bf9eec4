package unitfiles

import (
	"slices"
	"testing"
	"testing/fstest"
)

// A unit is masked only if it would do nothing.
func TestUnneededUnits(t *testing.T) {
	const modules, users, nodes, devices = "systemd-modules-load.service", "systemd-sysusers.service", "kmod-static-nodes.service", "systemd-tmpfiles-setup-dev.service"
	debian := map[string]string{
		"etc/passwd":                              "root:x:0:0::/root:/bin/sh\nsystemd-network:x:998:998::/:/bin/sh\n",
		"etc/group":                               "root:x:0:\nadm:x:4:\nsystemd-network:x:998:\n",
		"etc/modules-load.d/modules.conf":         "# one a line\n\n",
		"usr/lib/sysusers.d/basic.conf":           "# from base-passwd\ng adm 4 -\nu root 0:0 \"Super User\" /root\n",
		"usr/lib/sysusers.d/systemd-network.conf": "u systemd-network - \"systemd Network Management\"\n",
		"usr/lib/tmpfiles.d/legacy.conf":          "L /run/shm - - - - /dev/shm\nx /tmp/systemd-private-%b-*\n",
	}
	for _, tt := range []struct {
		name  string
		other map[string]string
		want  []string
	}{
		{"a plain Debian", nil, []string{modules, users, nodes, devices}},
		{"a module to load", map[string]string{"etc/modules-load.d/modules.conf": "# mine\nnbd\n"}, []string{users, nodes, devices}},
		{"a user to create", map[string]string{"etc/sysusers.d/app.conf": "u app - -\n"}, []string{modules, nodes, devices}},
		{"a group to join", map[string]string{"usr/lib/sysusers.d/app.conf": "m systemd-network adm\n"}, []string{modules, nodes, devices}},
		{"a name with a specifier", map[string]string{"run/sysusers.d/app.conf": "u %H - -\n"}, []string{modules, nodes, devices}},
		{"a custom device node", map[string]string{"etc/tmpfiles.d/mine.conf": "c /dev/mine 0600 - - - 10:1\n"}, []string{modules, users, nodes}},
		{"udev", map[string]string{"lib/systemd/systemd-udevd": "x"}, []string{modules, users}},
		{"no accounts", map[string]string{"etc/passwd": "", "etc/group": ""}, []string{modules, nodes, devices}},
	} {
		root := fstest.MapFS{}
		for _, files := range []map[string]string{debian, tt.other} {
			for name, text := range files {
				root[name] = &fstest.MapFile{Data: []byte(text)}
			}
		}
		if got := FindUnneededUnits(root); !slices.Equal(got, tt.want) {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestUnneededGenerators(t *testing.T) {
	const mounts, scripts = "systemd-fstab-generator", "systemd-sysv-generator"
	for _, tt := range []struct {
		name  string
		files map[string]string
		want  []string
	}{
		{"an empty root", nil, []string{mounts, scripts}},
		{"scripts with units", map[string]string{
			"etc/fstab": "# UNCONFIGURED FSTAB FOR BASE SYSTEM\n", "etc/init.d/README": "", "etc/init.d/hwclock.sh": "", "lib/systemd/system/hwclock.service": "",
		}, []string{mounts, scripts}},
		{"a script alone", map[string]string{"etc/init.d/legacy": ""}, []string{mounts}},
		{"a mount", map[string]string{"etc/fstab": "tmpfs /cache tmpfs size=64m 0 0\n"}, []string{scripts}},
	} {
		root := fstest.MapFS{}
		for name, text := range tt.files {
			root[name] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := FindUnneededGenerators(root); !slices.Equal(got, tt.want) {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestDeviceNodes(t *testing.T) {
	got, err := ParseDeviceNodes("# Device nodes to trigger on-demand module loading.\ntun net/tun c10:200\nloop loop7 b7:7\n")
	if want := []DeviceNode{{"net/tun", false, 10, 200}, {"loop7", true, 7, 7}}; err != nil || !slices.Equal(got, want) {
		t.Errorf("%v, %v; want %v", got, err, want)
	}
	for _, list := range []string{"tun net/tun", "tun ../sda c1:2", "tun x c1", "tun x d1:2", "tun x c1:-2", "tun x c"} {
		if got, err := ParseDeviceNodes(list); err == nil {
			t.Errorf("%q gives %v", list, got)
		}
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
