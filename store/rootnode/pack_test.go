package rootnode

import (
	"testing"

	"github.com/ipfs/go-cid"
	"github.com/multiformats/go-multihash"
)

func TestBasesThatDifferInCompressionHaveTheSameFiles(t *testing.T) {
	base := func(compressed, files, libc string) *Base {
		root, err := cid.V1Builder{Codec: cid.Raw, MhType: multihash.SHA2_256}.Sum([]byte(compressed))
		if err != nil {
			t.Fatal(err)
		}
		return &Base{Rootfs: Entry{Root: root, Files: Digest(files)}, Packages: []string{"libc6 " + libc}, Provenance: "bookworm"}
	}
	for name, c := range map[string]struct {
		other *Base
		same  bool
	}{
		"another libzstd":                  {base("b", "files", "2.36"), true},
		"other files of the same packages": {base("b", "other", "2.36"), false},
		"no digest, the same packages":     {base("b", "", "2.36"), true},
		"no digest, other packages":        {base("b", "", "2.35"), false},
	} {
		if ours := base("a", "files", "2.36"); ours.SameFiles(c.other) != c.same || c.other.SameFiles(ours) != c.same {
			t.Errorf("%s: want %v", name, c.same)
		}
	}
}
