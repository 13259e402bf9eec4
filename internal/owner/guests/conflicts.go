package guests

import (
	"context"
	"io"
	"strings"
	"unicode"

	"github.com/formthefog/formation/internal/owner/appinfo"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/protocol/guestwire"
)

// maxConflictsBytes bounds a guest's answer.
const maxConflictsBytes = 1 << 20

// ReadConflicts returns a sentence for each file of a replica's writable mounts that both the owner
// and the app had changed when the VM started. service is "" unless the VM is shared.
func ReadConflicts(ctx context.Context, c *client.Client, id, service string, slot int) (lines []string, err error) {
	i, err := c.API().Instance(ctx, id)
	if err != nil {
		return nil, err
	}
	err = Read(ctx, c, appinfo.AsService(i, service), client.Ref{Text: i.Name, Name: i.Name, Slot: slot}, guestwire.ExecRequest{Argv: guestwire.ReadConflictsCommand()}, func(r io.Reader) error {
		text, err := io.ReadAll(io.LimitReader(r, maxConflictsBytes))
		for line := range strings.Lines(string(text)) {
			lines = append(lines, strings.Join(strings.FieldsFunc(line, func(r rune) bool { return !unicode.IsPrint(r) }), " "))
		}
		return err
	})
	return lines, err
}
