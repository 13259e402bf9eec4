package diagnose

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guest/process"
)

// explainDeniedAccess returns why file permissions keep c from starting, with a fix, or "".
func explainDeniedAccess(c process.Command) string {
	if c.As.UID == 0 {
		return ""
	}
	if at := FirstDeniedPath(c.Dir, c.As); at != "" {
		return fmt.Sprintf("user %s may not enter %s, so it cannot run in %s; choose another WORKDIR, such as /app", c.As.Name, at, c.Dir)
	}
	program, err := process.LookPath(c.Argv[0], c.Env, c.Dir)
	if err != nil {
		return ""
	}
	if !filepath.IsAbs(program) {
		program = filepath.Join(c.Dir, program)
	}
	switch at := FirstDeniedPath(program, c.As); at {
	case "":
		return ""
	case program:
		return fmt.Sprintf("user %s may not run %s; COPY it with --chmod=755", c.As.Name, program)
	default:
		return fmt.Sprintf("user %s may not enter %s, which contains %s; COPY the program to another folder, such as /app", c.As.Name, at, program)
	}
}

// FirstDeniedPath returns the shortest prefix of path that acc may not enter or run. It returns ""
// if there is none, or if path does not exist.
func FirstDeniedPath(path string, acc login.Account) string {
	real, err := filepath.EvalSymlinks(path)
	if err != nil {
		return ""
	}
	var parts []string
	for p := real; ; p = filepath.Dir(p) {
		parts = append(parts, p)
		if p == filepath.Dir(p) {
			break
		}
	}
	slices.Reverse(parts)
	for _, p := range parts {
		info, err := os.Stat(p)
		if err != nil {
			return ""
		}
		of, ok := info.Sys().(*syscall.Stat_t)
		if !ok {
			return ""
		}
		bit := os.FileMode(0o001)
		switch {
		case int(of.Uid) == acc.UID:
			bit = 0o100
		case int(of.Gid) == acc.GID || slices.Contains(acc.Groups, int(of.Gid)):
			bit = 0o010
		}
		if info.Mode()&bit == 0 {
			if p == real {
				return path
			}
			return p
		}
	}
	return ""
}
