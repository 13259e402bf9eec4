package build

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/formthefog/formation/fogvm/build/squashfs"
)

// writeSquashfs makes a layer of write's tar stream. It caps file times at latest; 0: Epoch.
func writeSquashfs(image string, latest int64, write func(io.Writer) error) error {
	f, err := os.OpenFile(image, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o644)
	if err != nil {
		return err
	}
	err = errors.Join(squashfs.Write(f, cmp.Or(latest, Epoch), write), f.Close())
	if errors.Is(err, squashfs.ErrNoTool) {
		return fmt.Errorf("%w: %w", errHost, err)
	}
	return err
}
