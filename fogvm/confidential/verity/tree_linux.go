package verity

import (
	"github.com/containerd/go-dmverity/pkg/verity"

	"github.com/formthefog/formation/fogvm/confidential/verity/veritysize"
)

// fillTree writes the tree of an image into an existing file, and returns its root.
func fillTree(treePath, imagePath string, blocks uint64) ([]byte, error) {
	const hashType = 1
	tree := verity.NewCryptHash("sha256", veritysize.Block, veritysize.Block, blocks, hashType, nil, 0, imagePath, treePath, nil)
	if err := tree.CreateOrVerifyHashTree(false); err != nil {
		return nil, err
	}
	return tree.RootHash(), nil
}
