// Package verity computes the dm-verity trees of images: sha256, hash type 1, blocks of 4096 bytes, no
// salt and no superblock. It needs Linux, and a temporary file of 0.8 % of an image's size.
package verity

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/formthefog/formation/fogvm/confidential/verity/veritysize"
)

// Root returns the root hash of an image, whose size must be a multiple of 4096.
func Root(imagePath string) ([]byte, error) { return writeTree(io.Discard, imagePath) }

// WriteTrees writes the trees of the images one after another. Each has veritysize.TreeBlocks blocks.
func WriteTrees(w io.Writer, imagePaths []string) error {
	for _, path := range imagePaths {
		if _, err := writeTree(w, path); err != nil {
			return err
		}
	}
	return nil
}

func writeTree(w io.Writer, imagePath string) (root []byte, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("dm-verity tree of %s: %w", imagePath, err)
		}
	}()
	info, err := os.Stat(imagePath)
	if err != nil {
		return nil, err
	}
	if info.Size() == 0 || info.Size()%veritysize.Block != 0 {
		return nil, fmt.Errorf("its %d bytes are not whole blocks of %d", info.Size(), veritysize.Block)
	}
	tree, err := os.CreateTemp("", "formation-verity-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, tree.Close(), os.Remove(tree.Name())) }()
	if root, err = fillTree(tree.Name(), imagePath, uint64(info.Size()/veritysize.Block)); err != nil {
		return nil, err
	}
	_, err = io.Copy(w, tree)
	return root, err
}
