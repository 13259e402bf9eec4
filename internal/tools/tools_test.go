package tools

import (
	"os"
	"path/filepath"
	"testing"
)

func TestAdministratorsFoldersComeLast(t *testing.T) {
	for path, want := range map[string]string{
		"/usr/local/bin:/usr/bin:/bin:/usr/games": "/usr/local/bin:/usr/bin:/bin:/usr/games:/usr/local/sbin:/usr/sbin:/sbin",
		"/usr/sbin:/usr/bin":                      "/usr/sbin:/usr/bin:/usr/local/sbin:/sbin",
		"":                                        "/usr/local/sbin:/usr/sbin:/sbin",
	} {
		if got := withAdmin(path); got != want {
			t.Errorf("%q becomes %q, want %q", path, got, want)
		}
	}
}

func TestMissing(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "here"), []byte("#!/bin/sh\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)
	detail, fix := DescribeMissing(Missing([]Tool{
		{"here", "a", "works"}, {"gone", "b", "formats disks"}, {"lost", "b", "mounts"}, {"away", "c", "runs"},
	}))
	if detail != "gone (formats disks), lost (mounts), away (runs) are missing" || fix != "sudo apt-get install b c" {
		t.Errorf("%s; %s", detail, fix)
	}
}
