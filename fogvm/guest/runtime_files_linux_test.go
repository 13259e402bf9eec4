package guest

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guestwire/tmpfiles"
)

// The boot creates what packages expect in /run, and follows no links.
func TestMakeRuntimeFiles(t *testing.T) {
	root := t.TempDir()
	uid, gid := os.Getuid(), os.Getgid()
	users := login.Accounts{Passwd: fmt.Sprintf("app:x:%d:%d::/:/bin/sh\n", uid, gid), Group: fmt.Sprintf("web:x:%d:\n", gid)}
	for _, dir := range []string{"usr/lib/tmpfiles.d", "lib/systemd/system", "etc", "run"} {
		check(t, os.MkdirAll(filepath.Join(root, dir), 0o755))
	}
	check(t, os.Symlink("../etc", filepath.Join(root, "run/out")))
	check(t, os.Symlink("db", filepath.Join(root, "run/in")))
	const conf = `d /run/db 2775 app web - -
d /run/db/deep/er 0700
f /run/db/note 0640 app - - hello\n
L /run/shm - - - - /dev/shm
L /run/out - - - - /elsewhere
d /run/out 0777
d /run/out/x 0777
d /run/in 0777
f+ /run/in/x - - - - x
d /run/who 0755 nobody-there
d /run/formation/disk 0777
nonsense
`
	check(t, os.WriteFile(filepath.Join(root, "usr/lib/tmpfiles.d/db.conf"), []byte(conf), 0o644))
	const unit = "[Service]\nUser=app\nRuntimeDirectory=redis out/y db\nRuntimeDirectoryMode=2750\n"
	check(t, os.WriteFile(filepath.Join(root, "lib/systemd/system/redis.service"), []byte(unit), 0o644))
	for start := range 2 { // the second changes nothing
		bad := makeRuntimeFiles(root, users, nil)
		var places []string
		for _, err := range bad {
			places = append(places, strings.TrimSpace(strings.SplitN(err.Error(), ":", 3)[1]))
		}
		if got := strings.Join(places, " "); got != "12 8 10 7 9 11 /run/out/y" {
			t.Errorf("start %d: errors were reported for the wrong lines, %s: %v", start, got, bad)
		}
		for name, want := range map[string]fs.FileMode{
			"run/db": fs.ModeDir | fs.ModeSetgid | 0o775, "run/db/deep/er": fs.ModeDir | 0o700, "run/db/note": 0o640,
			"run/redis": fs.ModeDir | fs.ModeSetgid | 0o750, "etc": fs.ModeDir | 0o755,
		} {
			st, err := os.Lstat(filepath.Join(root, name))
			if err != nil {
				t.Error(err)
				continue
			}
			got := st.Mode()
			if strings.HasPrefix(name, "run/db/deep") {
				got &^= fs.ModeSetgid // inherited from the parent folder
			}
			if owner := st.Sys().(*syscall.Stat_t); got != want || int(owner.Uid) != uid || int(owner.Gid) != gid {
				t.Errorf("%s is %s of %d:%d, want %s", name, st.Mode(), owner.Uid, owner.Gid, want)
			}
		}
	}
	if text, err := os.ReadFile(filepath.Join(root, "run/db/note")); err != nil || string(text) != "hello\n" {
		t.Errorf("note: %q, %v", text, err)
	}
	for link, want := range map[string]string{"run/shm": "/dev/shm", "run/out": "../etc"} {
		if got, err := os.Readlink(filepath.Join(root, link)); err != nil || got != want {
			t.Errorf("%s: %q, %v", link, got, err)
		}
	}
	for _, gone := range []string{"etc/x", "run/db/x", "run/who", "run/formation"} {
		if _, err := os.Lstat(filepath.Join(root, gone)); err == nil {
			t.Errorf("%s was made", gone)
		}
	}
}

// A service's folder belongs to its user's group, as under systemd.
func TestOwnerOfServiceFolder(t *testing.T) {
	users := login.Accounts{Passwd: "redis:x:101:109::/var/lib/redis:/usr/sbin/nologin\n", Group: "redis:x:109:\nweb:x:33:\n"}
	for _, c := range []struct {
		item     tmpfiles.Item
		uid, gid int
	}{
		{tmpfiles.Item{User: "redis", LoginGroup: true}, 101, 109},
		{tmpfiles.Item{User: "redis", Group: "web", LoginGroup: true}, 101, 33},
		{tmpfiles.Item{User: "redis"}, 101, -1},
		{tmpfiles.Item{LoginGroup: true}, -1, -1},
	} {
		if uid, gid, err := resolveOwner(users, c.item); err != nil || uid != c.uid || gid != c.gid {
			t.Errorf("%+v: %d:%d, %v, want %d:%d", c.item, uid, gid, err, c.uid, c.gid)
		}
	}
}
