package custody

import (
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/fogvm/confidential/attest"
	"github.com/formthefog/formation/store/rootnode"
)

// Roots are root nodes of packs and bases, in any order. Each is verified against its CID when it is read.
type Roots [][]byte

// maxRoots allows the packs and bases of both granted releases, twice.
const maxRoots = 8

func (r Roots) read(text string) (*rootnode.Root, *rootnode.Base, error) {
	c, data, err := r.find(text)
	if err != nil {
		return nil, nil, err
	}
	return rootnode.Read(c, data)
}

func (r Roots) find(text string) (cid.Cid, []byte, error) {
	c, err := cid.Decode(text)
	if err != nil {
		return c, nil, fmt.Errorf("%.80q is not a CID", text)
	}
	for _, data := range r[:min(len(r), maxRoots)] {
		if sum, err := c.Prefix().Sum(data); err == nil && sum == c {
			return c, data, nil
		}
	}
	return c, nil, fmt.Errorf("the root node of %s is missing", c)
}

// Pack returns a confidential pack and its base.
func (r Roots) Pack(c string) (*rootnode.Root, *rootnode.Base, error) {
	pack, _, err := r.read(c)
	if err != nil {
		return nil, nil, err
	}
	if pack == nil || pack.Run.Confidential == "" {
		return nil, nil, fmt.Errorf("%s is not a confidential pack", c)
	}
	base, err := r.Base(pack.Base.String())
	return pack, base, err
}

// Base returns a confidential base.
func (r Roots) Base(c string) (*rootnode.Base, error) {
	_, base, err := r.read(c)
	if err == nil && (base == nil || base.Runtime == nil) {
		err = fmt.Errorf("%s is not a confidential base", c)
	}
	return base, err
}

// BootOf returns what the hardware measures when a guest boots from a confidential base.
func BootOf(base *rootnode.Base, cpus int, simulated bool) (attest.Boot, error) {
	if base.Runtime == nil || len(base.Kernel.SHA256) != sha256.Size || len(base.Initrd.SHA256) != sha256.Size {
		return attest.Boot{}, errors.New("the base has no runtime for confidential guests")
	}
	return attest.Boot{
		Firmware: attest.Firmware(base.Runtime.Firmware), Kernel: [32]byte(base.Kernel.SHA256), Initramfs: [32]byte(base.Initrd.SHA256),
		CommandLine: base.Runtime.CommandLineFor(simulated), CPUs: cpus,
	}, nil
}

// Only returns the root nodes of one confidential pack and its base.
func (r Roots) Only(pack string) (Roots, error) {
	root, _, err := r.Pack(pack)
	if err != nil {
		return nil, err
	}
	_, packNode, packErr := r.find(pack)
	_, baseNode, baseErr := r.find(root.Base.String())
	return Roots{packNode, baseNode}, errors.Join(packErr, baseErr)
}
