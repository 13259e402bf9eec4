package diskcheck

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/fogvm/confidential/custody"
)

var (
	ours, theirs = instancekey.Key{1}, instancekey.Key{2}
	both         = []custody.DiskRole{custody.RootDisk, custody.VolumesDisk}
)

// disk returns a transfer of three blocks, with a header at an offset.
func disk(key instancekey.Key, role custody.DiskRole, at int) []byte {
	guest := custody.Unlocked{Key: key, Spec: appspec.Spec{Policy: appspec.Policy{Grant: &appspec.Grant{}}}}
	out := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64([]byte(magic), 1<<30), 3)
	for n := range uint64(3) {
		out = append(binary.BigEndian.AppendUint64(out, n), make([]byte, custody.HeaderArea)...)
	}
	copy(out[headSize+numberSize+at:], guest.SealHeader(custody.NewDiskHeader(), role))
	return out
}

func send(stream []byte, piece int) (passed []byte, err error) {
	var to bytes.Buffer
	w := NewWriter(&to, [][32]byte{theirs.Disks(1), ours.Disks(0)}, both...)
	for p := range slices.Chunk(stream, piece) {
		if _, err := w.Write(p); err != nil {
			return to.Bytes(), err
		}
	}
	return to.Bytes(), w.Finish()
}

func TestOnlyDisksThatAKeyOpensPass(t *testing.T) {
	root, volumes := disk(ours, custody.RootDisk, 0), disk(ours, custody.VolumesDisk, 0)
	empty := binary.BigEndian.AppendUint64(slices.Clone(root[:headSize-8]), 0)
	for name, c := range map[string]struct {
		root, volumes []byte
		passes        bool
	}{
		"own disks":                    {root, volumes, true},
		"only the second copy":         {root, disk(ours, custody.VolumesDisk, custody.HeaderArea/2), true},
		"an empty root disk":           {empty, volumes, true},
		"a root disk without a header": {disk(ours, custody.RootDisk, 1024), volumes, false},
		"empty volumes":                {root, empty, false},
		"a foreign root disk":          {disk(theirs, custody.RootDisk, 0), volumes, false},
		"foreign volumes":              {root, disk(theirs, custody.VolumesDisk, 0), false},
		"swapped disks":                {volumes, root, false},
		"a header out of place":        {root, disk(ours, custody.VolumesDisk, 512), false},
		"no disk":                      {root, volumes[1:], false},
		"missing volumes":              {root, nil, false},
	} {
		stream := slices.Concat(c.root, c.volumes)
		for _, piece := range []int{7, headSize, 32 << 10, len(stream)} {
			passed, err := send(stream, piece)
			if c.passes && (err != nil || !bytes.Equal(passed, stream)) || !c.passes && !errors.Is(err, ErrUnusable) {
				t.Errorf("%s, in pieces of %d bytes: %d of %d bytes passed: %v", name, piece, len(passed), len(stream), err)
			}
		}
	}
}

func FuzzWriter(f *testing.F) {
	f.Fuzz(func(t *testing.T, start []byte, piece uint16) {
		if _, err := send(append(start, make([]byte, 2*(headSize+recordSize))...), int(piece)+1); !errors.Is(err, ErrUnusable) {
			t.Errorf("disks without a header pass: %v", err)
		}
	})
}
