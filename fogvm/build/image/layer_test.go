package image

import (
	"archive/tar"
	"bytes"
	"fmt"
	"io"
	"io/fs"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/build/squashfs"
)

var lowerLayer = items{
	folder("tmp").WithMode(0o1777), folder("home/app").WithOwner(1000, 100).WithMode(0o700),
	file("etc/old", "old"), file("etc/sub/old", "old"), file("usr/lib/libc", "c"),
	symlink("lib", "usr/lib"), symlink("var/run", "/run"),
}

var longName = strings.Repeat("n", 200)

// layerTraps are layers on top of lowerLayer, and their converted form.
var layerTraps = []struct {
	name  string
	layer items
	want  string
}{
	{"opaque mark after the content", items{folder("etc"), file("etc/a", "1"), file("etc/.wh..wh..opq", "")}, "etc/(opaque) etc/a=1"},
	{"opaque mark alone", items{file("tmp/.wh..wh..opq", "")}, "tmp/(1777 0:0)(opaque)"},
	{"whiteout in an opaque folder", items{file("etc/sub/.wh.old", ""), file("etc/.wh..wh..opq", "")}, "etc/(opaque) etc/sub/"},
	{"implied parents", items{file("tmp/x", "1"), file("home/app/new/y", "2")}, "home/ home/app/(700 1000:100) home/app/new/ home/app/new/y=2 tmp/(1777 0:0) tmp/x=1"},
	{"folder after its content", items{file("d/x", "1"), folder("d").WithMode(0o700)}, "d/(700 0:0) d/x=1"},
	{"whiteouts", items{file("etc/.wh.old", ""), file(".wh.tmp", ""), file("etc/.wh.absent", "")}, "etc/ -etc/old -tmp"},
	{"whiteout, then a file", items{file("etc/.wh.old", ""), file("etc/old", "new")}, "etc/ etc/old=new"},
	{"file, then a whiteout", items{file("etc/old", "new"), file("etc/.wh.old", "")}, "etc/ etc/old=new"},
	{"whiteout, then a folder", items{file(".wh.etc", ""), folder("etc")}, "etc/(opaque)"},
	{"folder, then a whiteout", items{file("tmp/a", "1"), file(".wh.tmp", "")}, "tmp/(opaque) tmp/a=1"},
	{"name twice", items{file("a", "first"), file("./a", "last"), file("b/c", ""), file("/b", "file")}, "a=last b=file"},
	{"hard link to a lower layer", items{hardLink("a", "lib/libc"), hardLink("b", "a")}, "a=c b=c"},
	{"hard link to a replaced file", items{file("z", "first"), hardLink("a", "z"), file("z", "last")}, "a=first z=last"},
	{"hard link to a symbolic link", items{symlink("s", "x"), hardLink("t", "s")}, "s->x t->x"},
	{"attributes", items{withXattrs(folder("etc"), "trusted.overlay.redirect", "/x", "user.overlay.opaque", "y", "security.selinux", "x", "system.posix_acl_access", "x", "user.kept", "a\n\x00b")}, "etc/map[user.kept:a\n\x00b]"},
	{"devices and kernel folders", items{device("etc/old", 0), folder("dev"), device("dev/null", 1), file("proc/x", ""), file("sys/x", "")}, "dev/"},
	{"devices outside /dev", items{device("etc/old", 1), device("dev/../mem", 1), hardLink("again", "mem"), file("a", "1")}, "a=1 etc/ -etc/old"},
	{"set-uid and large owners", items{file("su", "x").WithMode(0o6755).WithOwner(1000660000, 3000000)}, "su=x(6755 1000660000:3000000)"},
	{"below links of a lower layer", items{file("lib/new", "1"), file("lib/.wh.libc", ""), file("var/run/x", "2")}, "run/ run/x=2 usr/ usr/lib/ -usr/lib/libc usr/lib/new=1"},
	{"folder replaces a link", items{folder("lib"), file("lib/.wh..wh..opq", ""), file("lib/a", "1")}, "lib/(opaque) lib/a=1"},
	{"link replaces a folder", items{symlink("etc", "usr/lib"), file("etc/.wh.libc", "")}, "etc->usr/lib"},
	{"long names", items{file(longName, "1"), hardLink("o", longName), symlink("p", longName)}, longName + "=1 o=1 p->" + longName},
	{"link targets beyond plain tar", items{symlink("a", "/é").WithOwner(1000660000, 3000000), symlink("b", "../"+longName)}, "a->/é(777 1000660000:3000000) b->../" + longName},
	{"odd names", items{file(" é\n=", "1"), file("..a", "2"), file("\xff", "3")}, " é\n==1 ..a=2 \xff=3"},
}

func TestLayerTraps(t *testing.T) {
	im := newImporter(t)
	for _, c := range layerTraps {
		t.Run(c.name, func(t *testing.T) { expectTop(t, im, readImage(t, im, saveLayers(lowerLayer, c.layer)), c.want) })
	}
}

func TestLayersWithoutEffectAreDropped(t *testing.T) {
	im := newImporter(t)
	a, b := items{file("x", "a")}, items{file("x", "b")}
	for name, c := range map[string]struct {
		saved []byte
		want  string
	}{
		"no layers":        {saveLayers(), "[]"},
		"empty layers":     {makeTar(listSaved(nil, makeTar(), makeTar(a...), makeTar(folder("./")))...), "[x=a]"},
		"same layer twice": {saveLayers(a, b, a), "[x=a x=b]"},
		"opaque root":      {saveLayers(lowerLayer, items{file("tmp/x", ""), file(".wh..wh..opq", "")}, a), "[x=a tmp/ tmp/x=]"},
	} {
		var got []string
		for _, l := range readImage(t, im, c.saved).Layers {
			got = append(got, showLayer(t, im, l))
		}
		if fmt.Sprint(got) != c.want {
			t.Errorf("%s: got %q, want %s", name, got, c.want)
		}
	}
}

func TestTopLayersAreMerged(t *testing.T) {
	im := newImporter(t)
	layers := []items{lowerLayer}
	for len(layers) < MaxLayers-1 {
		layers = append(layers, items{file("n", fmt.Sprint(len(layers)))})
	}
	img := readImage(t, im, saveLayers(append(layers,
		items{file("brief", ""), file(".wh.etc", ""), file("kept", "1"), file("n", "")},
		items{file(".wh.brief", ""), file("etc/new", "2"), file(".wh.n", "")},
		items{hardLink("link", "kept")})...))
	if len(img.Layers) != MaxLayers {
		t.Errorf("%d layers", len(img.Layers))
	}
	expectTop(t, im, img, "etc/(opaque) etc/new=2 kept=1 link=1 -n")
}

func TestModificationTimesSurvive(t *testing.T) {
	im := newImporter(t)
	var layer items
	for i, seconds := range []int64{-5, 0, 1, 1500000000, 1750000000, 4000000000} {
		e := file(fmt.Sprint(i), "")
		e.ModTime, e.Format = time.Unix(seconds, 9e8), tar.FormatPAX
		layer = append(layer, e)
	}
	var got []int64
	check(t, squashfs.List(must(im.Store.Path(readImage(t, im, saveLayers(layer)).Layers[0])), func(h *tar.Header) error {
		got = append(got, h.ModTime.Unix())
		return nil
	}))
	if fmt.Sprint(got) != "[0 0 1 1500000000 1750000000 4000000000]" {
		t.Errorf("times %v", got)
	}
}

// A tar header changes its form at 100, 155 and 255 bytes.
func TestNamesOfEveryLengthSurvive(t *testing.T) {
	im := newImporter(t)
	var layer items
	want := map[string]string{}
	for n := 90; n <= maxFileName; n++ {
		dir, plain := strings.Repeat("d", n), strings.Repeat("f", n)
		layer = append(layer, folder(dir), file(plain, "x"), hardLink(fmt.Sprint("h", n), plain), symlink(dir+"/"+longName[:100], plain), symlink(dir+"/s", "/../"+plain))
	}
	for _, e := range layer {
		want[path.Clean(e.Name)] = ""
		if e.Typeflag == tar.TypeSymlink {
			want[e.Name] = e.Linkname
		}
	}
	check(t, squashfs.List(must(im.Store.Path(readImage(t, im, saveLayers(layer)).Layers[0])), func(h *tar.Header) error {
		if link, ok := want[h.Name]; !ok || link != h.Linkname {
			return fmt.Errorf("unexpected entry %q -> %q", h.Name, h.Linkname)
		}
		delete(want, h.Name)
		return nil
	}))
	if len(want) > 0 {
		t.Errorf("%d entries are missing", len(want))
	}
}

// makeSparseTar holds a file that is a hole and then "end". Package tar writes no sparse
// files, so the records get their names afterwards.
func makeSparseTar(hole int64) []byte {
	e := file("sparse", "end")
	e.PAXRecords = map[string]string{"XXX.sparse.size": fmt.Sprint(hole + 3), "XXX.sparse.numblocks": "1", "XXX.sparse.map": fmt.Sprint(hole, ",3")}
	return bytes.ReplaceAll(makeTar(e), []byte("XXX."), []byte("GNU."))
}

func TestSparseFileKeepsItsContent(t *testing.T) {
	im := newImporter(t)
	img := readImage(t, im, makeTar(listSaved(makeSparseTar(1<<20))...))
	if got := showLayer(t, im, img.Layers[0]); got != "sparse="+strings.Repeat("\x00", 1<<20)+"end" {
		t.Errorf("got %d bytes: %.40q", len(got), got)
	}
}

func TestHostileLayersAreRefused(t *testing.T) {
	var many items
	for i := range 101 {
		many = append(many, file(fmt.Sprint(i), ""))
	}
	for _, c := range []struct {
		cause string
		layer []byte
	}{
		{`"a/../../x" leads out`, makeTar(file("a/../../x", ""))},
		{`hard link "a" leads out`, makeTar(hardLink("a", "../x"))},
		{`path "up" leads out`, makeTar(symlink("up", "../.."), file("up/x", ""))},
		{"loop of links", makeTar(symlink("a", "b"), symlink("b", "a"), file("a/x", ""))},
		{`hard link to "absent"`, makeTar(hardLink("a", "absent"))},
		{`hard link to "etc"`, makeTar(hardLink("a", "etc"))},
		{"names no file", makeTar(file("etc/.wh...", ""))},
		{"root is not a folder", makeTar(symlink(".", "etc"))},
		{"entries below it", makeTar(file("a", ""), file("a/b", ""))},
		{"too long", makeTar(file(longName+longName, ""))},
		{"invalid owner", makeTar(file("a", "").WithOwner(1<<32, 0))},
		{"extended attributes", makeTar(withXattrs(file("a", ""), "user.a", strings.Repeat("x", maxXattrs)))},
		{"too many entries", makeTar(many...)},
		{"too many entries", makeTar(file(strings.Repeat("d/", 101)+"x", ""))},
		{"too large", makeSparseTar(1 << 60)},
		{"too large", gzipBytes(makeTar(file("bomb", strings.Repeat("x", 2<<20))))},
		{"too large", gzipBytes(make([]byte, 2<<20))},
		{"truncated", makeTar(file("a", longName))[:600]},
		{"damaged", bytes.Repeat([]byte("no tar"), 200)},
	} {
		im := newImporter(t)
		im.limits = limits{bytes: 1 << 20, entries: 100}
		_, err := im.Read(t.Context(), bytes.NewReader(makeTar(listSaved(makeTar(lowerLayer...), c.layer)...)))
		expectRefusal(t, im, err, ErrInvalid, c.cause)
	}
}

// FuzzLayer checks that each accepted layer becomes a stream that is safe for mksquashfs.
func FuzzLayer(f *testing.F) {
	for _, c := range layerTraps {
		f.Add(makeTar(lowerLayer...), makeTar(c.layer...))
	}
	f.Add(makeSparseTar(100), makeTar(hardLink("a", "sparse")))
	f.Fuzz(func(t *testing.T, lower, upper []byte) {
		b := limits{bytes: 1 << 20, entries: 1000}.newBudget()
		files, spools := newTree(b), map[string]io.ReaderAt{}
		for i, layer := range [][]byte{lower, upper} {
			var content bytes.Buffer
			entries, err := readLayer(bytes.NewReader(layer), &content, b)
			for j := range entries {
				entries[j].diffID = fmt.Sprint(i)
			}
			if err != nil || files.applyLayer(t.Context(), entries) != nil {
				return
			}
			spools[fmt.Sprint(i)] = bytes.NewReader(content.Bytes())
			d := files.takeDiff()
			check(t, d.writeTar(t.Context(), io.Discard, spools))
			seen := map[string]byte{".": tar.TypeDir}
			for _, e := range d.entries {
				if !fs.ValidPath(strings.ToValidUTF8(e.Name, "?")) || isKernelPath(e.Name) || seen[e.Name] != 0 ||
					seen[path.Dir(e.Name)] != tar.TypeDir || e.Type == tar.TypeLink && seen[e.Link] != tar.TypeReg {
					t.Fatalf("unsafe entry %+v", e)
				}
				seen[e.Name] = e.Type
			}
		}
	})
}
