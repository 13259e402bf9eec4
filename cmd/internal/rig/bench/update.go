package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"
)

const uploads = 100_000

// writeUploads gets the number of files as its argument.
const writeUploads = `import os, sys
for n in range(int(sys.argv[1])):
    if n % 1000 == 0:
        folder = f"/app/uploads/{n}"
        os.makedirs(folder)
    with open(f"{folder}/{n}", "w") as f:
        f.write(str(n))
os.sync()`

// benchUpdate changes a line of the example, which has written many files beside its code. It compares form ship,
// less the time of a build, with form restart.
func benchUpdate(ctx context.Context, e *env) (map[string]float64, error) {
	_, o, err := startOwnedHost(ctx, e, "node")
	if err != nil {
		return nil, err
	}
	source, err := copyExample(e)
	if err != nil {
		return nil, err
	}
	id, err := o.lastLine(ctx, "ship", source)
	if err != nil {
		return nil, err
	}
	if _, err := o.runForm(ctx, "manage", "exec", "root@"+id, "--", "python3", "-c", writeUploads, strconv.Itoa(uploads)); err != nil {
		return nil, err
	}
	code, err := os.ReadFile(filepath.Join(source, "hello.py"))
	if err != nil {
		return nil, err
	}
	var ratios []float64
	for range 5 {
		var seconds []float64
		for _, args := range [][]string{{"restart", id, "--wait"}, {"pack", "build", source}, {"ship", source}} {
			code = append(code, "# edited\n"...)
			if err := os.WriteFile(filepath.Join(source, "hello.py"), code, 0o644); err != nil {
				return nil, err
			}
			begin := time.Now()
			if _, err := o.runForm(ctx, args...); err != nil {
				return nil, err
			}
			seconds = append(seconds, time.Since(begin).Seconds())
		}
		restart, build, update := seconds[0], seconds[1], seconds[2]
		e.logf("update: a restart takes %.2f s, a build %.2f s, and an update with its build %.2f s", restart, build, update)
		ratios = append(ratios, (update-build)/restart)
	}
	left, err := o.lastLine(ctx, "manage", "exec", "root@"+id, "--", "sh", "-c", "find /app/uploads -type f | wc -l")
	if err == nil && left != strconv.Itoa(uploads) {
		err = fmt.Errorf("%s of %d files are left", left, uploads)
	}
	return map[string]float64{"update-ratio": median(ratios)}, err
}
