package guest

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
)

// writtenList has a line "SHA-256 PATH" for each content that the agent has given one of its own
// files since the boot. guestwire's changes.sh omits such a file, so a commit can name those that a user edited.
const writtenList = "/run/formation/written"

// editableFiles are written by the agent, but may contain edits from before the boot.
var editableFiles = []string{"/etc/hostname", "/etc/hosts", "/etc/machine-id"}

// RecordWritten records that the agent has given a file this content. It does nothing outside a
// guest, where the list's folder is missing.
func RecordWritten(path, content string) error {
	f, err := os.OpenFile(writtenList, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	_, err = fmt.Fprintf(f, "%x %s\n", sha256.Sum256([]byte(content)), path)
	return errors.Join(err, f.Close())
}
