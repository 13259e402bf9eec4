package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/meshservice"
)

func TestACopyOfAKitDoesNotTakeItsService(t *testing.T) {
	first, other, link := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "link")
	must(t, os.Symlink(first, link))
	j := machineJoin{service: &meshservice.Service{Kit: first}}
	for dir, isRefused := range map[string]bool{first: false, link: false, other: true} {
		if err := j.refuseOtherKit(dir); (err != nil) != isRefused {
			t.Errorf("the kit in %s: %v", dir, err)
		}
	}
	must(t, os.Remove(first))
	if err := j.refuseOtherKit(other); err != nil {
		t.Errorf("a kit that has moved: %v", err)
	}
}
