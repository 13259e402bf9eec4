package diagnose

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guest/process"
)

func TestDeniedAccessIsExplained(t *testing.T) {
	dir := t.TempDir()
	program := filepath.Join(dir, "closed", "program")
	err := errors.Join(os.Chmod(filepath.Dir(dir), 0o755), os.Mkdir(filepath.Dir(program), 0o755), os.WriteFile(program, []byte("#!/bin/sh\n"), 0o755))
	check(t, err)
	other := login.Account{Name: "app", UID: os.Getuid() + 12345, GID: os.Getgid() + 12345}
	inGroup := other
	inGroup.Groups = []int{os.Getgid()}
	for _, c := range []struct {
		folder, file os.FileMode
		as           login.Account
		dir, want    string
	}{
		{0o755, 0o755, other, "/", ""},
		{0o700, 0o755, other, "/", "user app may not enter " + filepath.Dir(program) + ", which contains " + program + "; COPY the program to another folder, such as /app"},
		{0o700, 0o755, other, filepath.Dir(program), "user app may not enter " + filepath.Dir(program) + ", so it cannot run in " + filepath.Dir(program) + "; choose another WORKDIR, such as /app"},
		{0o755, 0o744, other, "/", "user app may not run " + program + "; COPY it with --chmod=755"},
		{0o710, 0o750, inGroup, "/", ""},
		{0o700, 0o700, login.Account{}, "/", ""},
	} {
		check(t, errors.Join(os.Chmod(filepath.Dir(program), c.folder), os.Chmod(program, c.file)))
		if got := explainDeniedAccess(process.Command{Argv: []string{program}, Dir: c.dir, As: c.as}); got != c.want {
			t.Errorf("%v %v: %q, want %q", c.folder, c.file, got, c.want)
		}
	}
}
