package build

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// otherTool stands in for another version of squashfs-tools and libzstd: it
// compresses at another level and writes an export table.
const otherTool = `#!/bin/sh
for a; do
	shift
	case $a in 9) a=1 ;; -no-exports) a=-exports ;; esac
	set -- "$@" "$a"
done
exec /usr/bin/mksquashfs "$@"
`

// TestOtherCompressor: the images differ, and the pack says that the files in
// them do not. As root it starts itself once more, in a mount namespace where
// mksquashfs is another; FORMATION_MKSQUASHFS may name a real other version.
func TestOtherCompressor(t *testing.T) {
	program, err := os.ReadFile("/usr/bin/mksquashfs") // versions of libzstd agree on simple data
	if err != nil {
		t.Skipf("SKIP: %v", err)
	}
	files := func(hello string) map[string]string {
		return map[string]string{"program": string(program), "Formfile": "NAME a\nCOPY hello.py program /app/\nRUN seq 100000 >/list; ln /list /link; rm /etc/removeme\n", "hello.py": hello}
	}
	p := newProject(t, files("print('hello')\n"))
	here := p.mustBuild()
	if to := os.Getenv("FORMATION_TEST_LAYERS"); to != "" {
		text, err := json.Marshal(here.Layers)
		if err != nil {
			t.Fatal(err)
		}
		must(t, os.WriteFile(to, text, 0o600))
		return
	}
	if changed := newProject(t, files("print('hallo')\n")).mustBuild(); store.SameFiles(here.Layers, changed.Layers) {
		t.Error("SameFiles is true although a file changed")
	}
	there := layersOfOther(t)
	if slices.EqualFunc(here.Layers, there, func(a, b rootnode.Entry) bool { return a.Root == b.Root }) {
		t.Fatal("the other mksquashfs produced the same bytes, so this test proves nothing")
	}
	if !store.SameFiles(here.Layers, there) {
		t.Errorf("SameFiles is false although only the compressor differs:\n%+v\n%+v", here.Layers, there)
	}
}

// layersOfOther is what TestOtherCompressor builds with another mksquashfs.
func layersOfOther(t *testing.T) (layers []rootnode.Entry) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("SKIP: replacing mksquashfs needs root")
	}
	tools, to := t.TempDir(), filepath.Join(t.TempDir(), "layers")
	script := otherTool
	if real := os.Getenv("FORMATION_MKSQUASHFS"); real != "" {
		script = "#!/bin/sh\nexec " + real + " \"$@\"\n"
	}
	must(t, os.WriteFile(filepath.Join(tools, "mksquashfs"), []byte(script), 0o755))
	// The helper looks for its tools in /usr/local/sbin first.
	cmd := exec.CommandContext(t.Context(), "unshare", "--mount", "--propagation=private", "sh", "-c",
		`mount --bind "$0" /usr/local/sbin && exec /proc/$PPID/exe -test.run='^TestOtherCompressor$' -test.v`, tools)
	cmd.Env = append(os.Environ(), "FORMATION_TEST_LAYERS="+to)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("the build with the other mksquashfs failed: %v\n%s", err, out)
	}
	text, err := os.ReadFile(to)
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(text, &layers); err != nil {
		t.Fatal(err)
	}
	return layers
}
