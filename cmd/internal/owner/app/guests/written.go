package guests

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
)

// askTimeout bounds the question what a guest has written.
const askTimeout = 10 * time.Second

// MayBeAsked reports whether the guest of a replica is likely to answer without being woken.
func MayBeAsked(r api.Replica) bool {
	return r.Live != "dead" && !r.Asleep && r.StartedAt != nil && appinfo.HoldsSlot(r) && r.Phase != string(crdt.ClaimStopped)
}

// AskWritten returns what a replica has on its disk now. Its claim may be some seconds behind, and counts only if
// the guest does not answer.
func AskWritten(ctx context.Context, c *client.Client, i api.Instance, r api.Replica) codes.Written {
	if appinfo.HasWrittenData(r) || r.Written == "" || !MayBeAsked(r) {
		return r.Written
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	level, targets := r.Written, []api.Instance{i}
	for _, s := range appinfo.ServicesOf(i) {
		targets = append(targets, appinfo.AsService(i, s.Name))
	}
	for _, target := range targets[min(1, len(targets)-1):] {
		text, err := askAgent(ctx, c, target, r, guestwire.WrittenName, nil)
		if err != nil {
			c.Logger().Debug("cannot ask a guest what it has written", "instance", target.Name, "err", err)
		} else if now := codes.Written(text); now.IsSomething() {
			level = level.With(now)
		}
	}
	return level
}

// FindConflicts returns the paths at which a replica's data would hide files of a new pack. files has the lines of
// guestwire.WritePackFile.
func FindConflicts(ctx context.Context, c *client.Client, i api.Instance, r api.Replica, files []byte) (paths []string, err error) {
	text, err := askAgent(ctx, c, i, r, guestwire.FindConflictsName, bytes.NewReader(files))
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(text) {
		path, err := strconv.Unquote(strings.TrimSpace(line))
		if err != nil {
			return nil, fmt.Errorf("%s answers with %.80q instead of a path", i.Name, line)
		}
		paths = append(paths, path)
	}
	return paths, nil
}

// askAgent returns the output of a command that is built into the agent.
func askAgent(ctx context.Context, c *client.Client, i api.Instance, r api.Replica, command string, stdin io.Reader) (string, error) {
	var out limitedText
	code, err := RunMaintenance(ctx, c, i, r, []string{command}, guestwire.ExecIO{Stdin: stdin, Stdout: &out, Stderr: io.Discard})
	if err == nil && code != 0 {
		err = fmt.Errorf("%s: exit code %d", command, code)
	}
	return string(out), err
}

// limitedText collects an answer of at most maxConflictsBytes.
type limitedText []byte

func (t *limitedText) Write(p []byte) (int, error) {
	if len(*t)+len(p) > maxConflictsBytes {
		return 0, fmt.Errorf("the guest's answer has more than %d bytes", maxConflictsBytes)
	}
	*t = append(*t, p...)
	return len(p), nil
}
