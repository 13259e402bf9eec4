package guest

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
)

// explainDeniedAccess returns why file permissions keep c from starting, with a fix, or "".
func explainDeniedAccess(c command) string {
	if c.as.UID == 0 {
		return ""
	}
	if at := firstDeniedPath(c.dir, c.as); at != "" {
		return fmt.Sprintf("user %s may not enter %s, so it cannot run in %s; choose another WORKDIR, such as /app", c.as.Name, at, c.dir)
	}
	program, err := lookPath(c.argv[0], c.env, c.dir)
	if err != nil {
		return ""
	}
	if !filepath.IsAbs(program) {
		program = filepath.Join(c.dir, program)
	}
	switch at := firstDeniedPath(program, c.as); at {
	case "":
		return ""
	case program:
		return fmt.Sprintf("user %s may not run %s; COPY it with --chmod=755", c.as.Name, program)
	default:
		return fmt.Sprintf("user %s may not enter %s, which contains %s; COPY the program to another folder, such as /app", c.as.Name, at, program)
	}
}

// firstDeniedPath returns the shortest prefix of path that acc may not enter or run. It returns ""
// if there is none, or if path does not exist.
func firstDeniedPath(path string, acc account) string {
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
