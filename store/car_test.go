package store

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	carv2 "github.com/ipld/go-car/v2"

	"github.com/ipfs/go-cid"
)

func exportBytes(t testing.TB, s *Store, c cid.Cid, opts ...ExportOption) []byte {
	t.Helper()
	var out bytes.Buffer
	check(t, s.Export(t.Context(), c, &out, opts...))
	return out.Bytes()
}

func TestExportImport(t *testing.T) {
	origin := openStore(t, t.TempDir())
	layer := randomBytes(100, 2<<20)
	c := packOf(t, origin, "hello", layer)
	car := exportBytes(t, origin, c)
	pipe, w, err := os.Pipe()
	check(t, err)
	defer pipe.Close()
	go func() {
		defer w.Close()
		_, _ = w.Write(car) // the import fails if this does
	}()
	for name, r := range map[string]io.Reader{"pipe": pipe, "stream": struct{ io.Reader }{bytes.NewReader(car)}, "file": bytes.NewReader(car)} {
		t.Run(name, func(t *testing.T) {
			s := openStore(t, t.TempDir())
			got, err := s.Import(t.Context(), r)
			if err != nil || got != c {
				t.Fatalf("import: %v, %v", got, err)
			}
			checkPack(t, s, c, layer)
			if again := exportBytes(t, s, c); !bytes.Equal(again, car) {
				t.Error("exporting the imported pack gave different bytes")
			}
			if _, err := s.Import(t.Context(), bytes.NewReader(car)); err != nil {
				t.Errorf("importing a pack that is already stored failed: %v", err)
			}
			checkEmptyOfTmp(t, s)
		})
	}
}

func checkEmptyOfTmp(t *testing.T, s *Store) {
	t.Helper()
	for _, pattern := range []string{"*.tmp", "*.part"} {
		files, err := filepath.Glob(filepath.Join(s.cfg.Dir, "images", pattern))
		if err != nil || len(files) > 0 {
			t.Errorf("left over: %v, %v", files, err)
		}
	}
}

func TestExportWithoutBase(t *testing.T) {
	origin := openStore(t, t.TempDir())
	layer := randomBytes(101, 1<<20)
	c := packOf(t, origin, "hello", layer)
	car := exportBytes(t, origin, c, WithoutBase())
	if len(car) > 1<<20+16<<10 {
		t.Errorf("%d bytes", len(car))
	}
	bare := openStore(t, t.TempDir())
	if _, err := bare.Import(t.Context(), bytes.NewReader(car)); !errors.Is(err, ErrCorrupt) && !errors.Is(err, ErrIncomplete) {
		t.Errorf("import into a store without the base: got %v, want ErrCorrupt or ErrIncomplete", err)
	}
	checkStoreEmpty(t, bare)
	other := openStore(t, t.TempDir())
	packOf(t, other, "another", randomBytes(102, 1<<10))
	if _, err := other.Import(t.Context(), bytes.NewReader(car)); err != nil {
		t.Fatalf("import into a store that has the base failed: %v", err)
	}
	checkPack(t, other, c, layer)
}

// checkStoreEmpty fails the test if s has a pack, image, file or index entry.
func checkStoreEmpty(t *testing.T, s *Store) {
	t.Helper()
	infos, err := s.List(t.Context())
	if err != nil || len(infos) > 0 {
		t.Errorf("list: %v, %v", infos, err)
	}
	files, err := os.ReadDir(filepath.Join(s.cfg.Dir, "images"))
	if err != nil || len(files) > 0 {
		t.Errorf("files: %v, %v", files, err)
	}
	keys, err := s.Blocks().AllKeysChan(t.Context())
	check(t, err)
	for k := range keys {
		t.Errorf("the store should be empty but has block %s", k)
	}
}

func TestChangedCARsAreRefusedWholly(t *testing.T) {
	origin := openStore(t, t.TempDir())
	c := packOf(t, origin, "hello", randomBytes(103, 300<<10))
	car := exportBytes(t, origin, c)
	s := openStore(t, t.TempDir())
	r := rand.New(rand.NewPCG(1, 2))
	spots := []int{0, 1, 5, 20, 40, 60, 61, 62, 63, 64, 100, len(car) - 1}
	for range 40 {
		spots = append(spots, r.IntN(len(car)))
	}
	for _, i := range spots {
		bad := bytes.Clone(car)
		bad[i] ^= 1 << r.IntN(8)
		if got, err := s.Import(t.Context(), bytes.NewReader(bad)); err == nil {
			t.Errorf("the CAR file with byte %d changed was imported as %s", i, got)
		}
	}
	for _, n := range []int{0, 1, 30, 59, len(car) / 2, len(car) - 1} {
		if _, err := s.Import(t.Context(), bytes.NewReader(car[:n])); !errors.Is(err, ErrCorrupt) && !errors.Is(err, ErrIncomplete) {
			t.Errorf("CAR file truncated to %d bytes: got %v, want ErrCorrupt or ErrIncomplete", n, err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := s.Import(ctx, bytes.NewReader(car)); !errors.Is(err, context.Canceled) {
		t.Errorf("ended context: %v", err)
	}
	checkStoreEmpty(t, s)
}

func FuzzImport(f *testing.F) {
	origin := openStore(f, f.TempDir())
	c := packOf(f, origin, "hello", randomBytes(104, 2<<10))
	f.Add(exportBytes(f, origin, c, WithoutBase()))
	f.Add([]byte{})
	s := openStore(f, f.TempDir())
	f.Fuzz(func(t *testing.T, b []byte) {
		got, err := s.Import(t.Context(), bytes.NewReader(b))
		if err == nil {
			if whole, err := s.Complete(t.Context(), got); err != nil || !whole {
				t.Errorf("imported %s, complete %v, %v", got, whole, err)
			}
		}
	})
}

// The IPLD project's Go library reads an exported file.
func TestGoCarReadsExports(t *testing.T) {
	s := openStore(t, t.TempDir())
	c := packOf(t, s, "hello", randomBytes(105, 1<<20))
	r, err := carv2.NewBlockReader(bytes.NewReader(exportBytes(t, s, c)))
	check(t, err)
	if r.Version != 1 || len(r.Roots) != 1 || r.Roots[0] != c {
		t.Errorf("version %d, roots %v", r.Version, r.Roots)
	}
	n := 0
	for {
		b, err := r.Next() // verifies
		if errors.Is(err, io.EOF) {
			break
		}
		check(t, err)
		if n == 0 && b.Cid() != c {
			t.Errorf("the first block is %s, want the pack's root", b.Cid())
		}
		n++
	}
	if n < 8 {
		t.Errorf("%d blocks", n)
	}
}

// npm's @ipld/car reads an exported file. Install it with "npm ci" in testdata/car-js.
func TestJavaScriptReadsExports(t *testing.T) {
	dir := filepath.Join("testdata", "car-js")
	if _, err := os.Stat(filepath.Join(dir, "node_modules", "@ipld", "car")); err != nil {
		if os.Getenv("FORMATION_SLOW") != "" {
			t.Fatalf("run npm ci in store/%s: %v", dir, err)
		}
		t.Skipf("make test runs this test; or run npm ci in store/%s", dir)
	}
	s := openStore(t, t.TempDir())
	layer := randomBytes(106, 3<<20)
	c := packOf(t, s, "hello", layer)
	file := filepath.Join(t.TempDir(), "x.car")
	check(t, os.WriteFile(file, exportBytes(t, s, c), 0o600))
	r, err := s.Pack(t.Context(), c)
	check(t, err)
	out := filepath.Join(t.TempDir(), "layer")
	cmd := exec.CommandContext(t.Context(), "node", "read.mjs", file, r.Layers[0].Root.String(), out)
	cmd.Dir = dir
	got, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, got)
	}
	want := "root " + c.String() + " name hello"
	if !strings.Contains(string(got), want) {
		t.Errorf("got %q, want %q", got, want)
	}
	data, err := os.ReadFile(out)
	if err != nil || !bytes.Equal(data, layer) {
		t.Errorf("the layer read by UnixFS differs from the original (%d bytes), %v", len(data), err)
	}
}
