package guest

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
)

func TestPreloadedFiles(t *testing.T) {
	shell, err := os.ReadFile("/bin/sh")
	check(t, err)
	dir := t.TempDir()
	for name, content := range map[string]string{
		"opt/server": string(shell), "usr/lib/libc.so.6": "a library", "app/main.py": "pass",
		"app/huge": strings.Repeat("x", 4<<20), "usr/share/doc/README": "words",
	} {
		check(t, replaceFile(filepath.Join(dir, name), content, 0o755))
	}
	err = errors.Join(os.Mkdir(dir+"/bin", 0o755), os.Symlink("/opt/server", dir+"/bin/server"), os.Symlink("loop", dir+"/bin/loop"),
		os.Symlink("/etc/passwd", dir+"/bin/outside"), unix.Mkfifo(dir+"/bin/pipe", 0o755))
	root, openErr := os.Open(dir)
	check(t, errors.Join(err, openErr))
	defer root.Close()
	for bytes, want := range map[int]string{
		len(shell) + 100: "/bin/server /usr/lib/libc.so.6",
		4 << 20:          "/app/main.py /bin/server /opt/server /usr/lib/libc.so.6",
	} {
		r := newPreloader(root, int64(bytes))
		r.readAll(guestwire.Preload{Programs: []string{"pipe", "loop", "outside", "missing", "server"}}, []string{dir})
		maps.DeleteFunc(r.seen, func(_ string, read bool) bool { return !read })
		if got := strings.Join(slices.Sorted(maps.Keys(r.seen)), " "); got != want {
			t.Errorf("with a limit of %d bytes the preloader read %s, want %s", bytes, got, want)
		}
	}
}

func TestModulesLoadAfterDependencies(t *testing.T) {
	got := moduleLoadOrder("net/notwireguard.ko:\nnet/wireguard.ko: lib/chacha.ko lib/core.ko\n", "wireguard")
	if want := []string{"lib/core.ko", "lib/chacha.ko", "net/wireguard.ko"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
