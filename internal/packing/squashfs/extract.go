package squashfs

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
)

// Extract unpacks an image that has no devices into an empty folder.
func Extract(ctx context.Context, image, dir string) error {
	out, err := exec.CommandContext(ctx, "unsquashfs", "-force", "-no-xattrs", "-no-progress", "-quiet", "-dest", dir, image).CombinedOutput()
	if err != nil {
		return fmt.Errorf("unsquashfs: %w: %s", err, bytes.TrimSpace(out))
	}
	return nil
}
