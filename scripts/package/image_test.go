// Package packaging tests the images that Containerfiles describe.
package packaging

import (
	"context"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

var files = []string{"Containerfile", "Containerfile.minimal"}

// Both images are used in the same way, and differ only in how they are built.
func TestImagesAreUsedAlike(t *testing.T) {
	used := make([]string, len(files))
	for i, file := range files {
		text, err := os.ReadFile("../../" + file)
		if err != nil {
			t.Fatal(err)
		}
		for _, line := range strings.Split(string(text), "\n") {
			instruction, _, _ := strings.Cut(line, " ")
			switch instruction {
			case "FROM", "VOLUME", "EXPOSE", "HEALTHCHECK", "STOPSIGNAL", "ENTRYPOINT":
				used[i] += line + "\n"
			}
		}
	}
	if used[0] != used[1] || strings.Count(used[0], "\n") != 6 {
		t.Errorf("%s has\n%s%s has\n%s", files[0], used[0], files[1], used[1])
	}
}

// A node in each image runs a VM, and shuts it down cleanly when the node is stopped. The test
// takes minutes, and needs root and the Debian archive.
func TestImages(t *testing.T) {
	needRootAndAll(t)
	for _, file := range files {
		t.Run(file, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
			defer cancel()
			cmd := exec.CommandContext(ctx, "../fresh.sh", "--image", file)
			cmd.WaitDelay = 10 * time.Second
			if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "image: ok") {
				t.Errorf("%v\n%s", err, out)
			}
		})
	}
}
