package packer

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// starter copies nothing, because the folder may have secrets.
const starter = `NAME %s
MEM 512M
WORKDIR /app

# Replace NOCOPY with your app. Without an ENTRYPOINT, this is a plain Debian VM.
NOCOPY
# INSTALL python3
# COPY app.py /app/
# EXPOSE 8080 public
# ENTRYPOINT ["python3", "app.py"]

# A release with new files keeps only the data in volumes.
# VOLUME /data 1G
`

// WriteStarter writes a Formfile into a folder, and returns its path. It refuses a folder that form can ship as it is.
func WriteStarter(dir string) (path string, err error) {
	src, err := findInFolder(dir, "")
	if err != nil {
		return "", err
	}
	if src.kind != sourceFormfile || firstExisting(dir, "Formfile") != "" || findMisnamed(src.name) != "" {
		return "", usererr.Errorf(api.ExitFailed, "%s describes this app already; nothing was written", cmp.Or(findMisnamed(src.name), src.name)).
			Hint("to run it: {form ship %s}", dir)
	}
	full, err := filepath.Abs(dir)
	if err = cmp.Or(err, os.MkdirAll(dir, 0o777)); err != nil {
		return "", err
	}
	f, err := os.OpenFile(src.name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666)
	if err != nil {
		return "", err
	}
	_, err = fmt.Fprintf(f, starter, cmp.Or(suggestName(filepath.Base(full)), "app"))
	if err = errors.Join(err, f.Close()); err != nil {
		return "", errors.Join(err, os.Remove(src.name))
	}
	return src.name, nil
}
