// Package veritysize computes the size of a dm-verity tree, so that a guest finds each image's tree
// from the signed sizes of the images alone.
package veritysize

// Block is the size in bytes of data blocks and hash blocks.
const Block = 4096

const hashesPerBlock = Block / 32

// TreeBlocks returns the number of blocks in the tree of an image. An image of one block has no tree,
// because the root is that block's hash.
func TreeBlocks(imageSize int64) (total int64) {
	for level := imageSize / Block; level > 1; {
		level = (level + hashesPerBlock - 1) / hashesPerBlock
		total += level
	}
	return total
}
