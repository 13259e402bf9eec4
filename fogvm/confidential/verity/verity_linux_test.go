package verity

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/confidential/verity/veritysize"
	"github.com/formthefog/formation/internal/testing/golden"
)

func writeImage(t *testing.T, size int) string {
	path := filepath.Join(t.TempDir(), "image")
	if err := os.WriteFile(path, bytes.Repeat([]byte("abcdef\n"), size/7+1)[:size], 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// Each line of the golden file has the number of blocks, the root, and the SHA-256 of the tree from:
//
//	yes abcdef | head -c $((blocks*4096)) >image; veritysetup format --no-superblock --salt=- image tree
func TestTreesEqualThoseOfVeritysetup(t *testing.T) {
	counts := []int{2, 1, 128, 129, 128*128 + 1}
	var paths []string
	for _, blocks := range counts {
		paths = append(paths, writeImage(t, blocks*veritysize.Block))
	}
	var trees, got bytes.Buffer
	if err := WriteTrees(&trees, paths); err != nil {
		t.Fatal(err)
	}
	for i, blocks := range counts {
		root, err := Root(paths[i])
		if err != nil {
			t.Fatal(err)
		}
		tree := trees.Next(int(veritysize.TreeBlocks(int64(blocks)*veritysize.Block)) * veritysize.Block)
		fmt.Fprintf(&got, "%d %x %x\n", blocks, root, sha256.Sum256(tree))
	}
	golden.Check(t, "testdata/veritysetup.golden", got.String())
	if trees.Len() > 0 {
		t.Errorf("%d bytes follow the last tree", trees.Len())
	}
}

func TestPartialBlocksAreRefused(t *testing.T) {
	for _, size := range []int{0, 4095, 4097} {
		if _, err := Root(writeImage(t, size)); err == nil || !strings.Contains(err.Error(), "not whole blocks") {
			t.Errorf("%d bytes: %v", size, err)
		}
	}
}
