package guest

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/formthefog/formation/store/run"
)

// applySysctls sets kernel parameters below root, which is /proc/sys.
func applySysctls(root string, all []run.Sysctl) error {
	for _, s := range all {
		f, err := os.OpenFile(filepath.Join(root, s.File()), os.O_WRONLY|os.O_TRUNC, 0)
		if errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("sysctls: the VM's kernel has no parameter %s; remove it", s.Name)
		}
		if err == nil {
			_, err = f.WriteString(s.Value + "\n")
			err = errors.Join(err, f.Close())
		}
		if cause, ok := errors.AsType[*fs.PathError](err); ok {
			err = cause.Err
		}
		if err != nil {
			return fmt.Errorf("sysctls: the VM's kernel refuses %s: %w", s, err)
		}
	}
	return nil
}
