package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/form/internal/kit"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/keystore"
	"github.com/formthefog/formation/cmd/internal/spell"
	"github.com/formthefog/formation/cmd/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
)

// reportError prints a command's error, if any, and returns the exit code.
func (a *app) reportError(err error) int {
	if err == nil {
		return api.ExitOK
	}
	var status usererr.ExitStatus
	if errors.As(err, &status) {
		return int(status)
	}
	text, hints, code := a.explainError(err)
	if len(hints) == 0 && !errors.Is(err, context.Canceled) {
		hints = []string{a.defaultHint(code)}
	}
	a.p.Fail(text, hints)
	return code
}

// explainError is the only place that maps an error to its text, hints and exit code. The order of
// the cases matters: errors written for the user come first, then timeouts and interrupts, then the
// errors of other packages.
func (a *app) explainError(err error) (text string, hints []string, code int) {
	var (
		userErr     *usererr.Error
		problem     *api.Problem
		unreachable *swarm.UnreachableError
		key         *swarm.KeyError
		files       formfile.ErrorList
		refused     *p2p.RefusedError
		listen      *p2p.ListenError
		bad         *kit.ConfigError
		path        *fs.PathError
	)
	text = err.Error()
	switch {
	case errors.As(err, &userErr):
		return userErr.Text, userErr.Hints, userErr.Code
	case errors.As(err, &key) && !errors.As(key.Err, &userErr):
		return a.explainError(key.Err)
	case errors.As(err, &files):
		return text, nil, api.ExitUsage
	case errors.As(err, &bad):
		return text, []string{"correct the file, or write a new one: form kit init --force"}, api.ExitUsage
	case errors.Is(err, context.DeadlineExceeded):
		return "timed out", []string{"use --timeout to allow more time"}, api.ExitTimeout
	case errors.Is(err, context.Canceled):
		return "interrupted", nil, api.ExitFailed
	case errors.As(err, &unreachable):
		return a.explainUnreachable(unreachable)
	case errors.As(err, &problem):
		return problem.Error(), problemHints(problem), api.ExitCode(problem)
	case errors.As(err, &refused):
		return text, a.refusedHints(refused), api.ExitNotAllowed
	case errors.Is(err, swarm.ErrNetwork):
		return text, []string{"pass the swarm's ticket with --ticket; form net invite prints one"}, api.ExitNotAllowed
	case errors.Is(err, p2p.ErrNoNetwork):
		return text, []string{"use the address of a formd: its \"ready\" line and form node status show it"}, api.ExitUnreachable
	case errors.As(err, &listen):
		return text, nil, api.ExitFailed
	case errors.Is(err, keystore.ErrPassword):
		return text, []string{"form reads the password from FORM_PASSWORD, FORM_PASSWORD_FILE, PASSWORD or the kit's password file, in this order", lostPasswordHint}, api.ExitNotAllowed
	case errors.Is(err, keystore.ErrExposed):
		return text, []string{"if anyone may have read this key, replace it: form key new --force"}, api.ExitNotAllowed
	case errors.Is(err, keystore.ErrFormat):
		return text, []string{"restore the key from its recovery words: form key import --force"}, api.ExitUsage
	case errors.Is(err, store.ErrLocked):
		return text, []string{"another form process is using the pack store; wait for it, or set a different XDG_DATA_HOME"}, api.ExitFailed
	case errors.Is(err, store.ErrCorrupt):
		return text, []string{"the data does not match its hash; get it again from another source"}, api.ExitFailed
	case errors.Is(err, store.ErrNotFound):
		return text, []string{"to list the packs and bases on this machine: form pack ls, form base ls"}, api.ExitNotFound
	case errors.Is(err, store.ErrNoPeer):
		return text, []string{"no reachable peer has it; to check the connections: form peers, form node ls"}, api.ExitNotFound
	case errors.Is(err, stmt.ErrAuthority), errors.Is(err, stmt.ErrExpired):
		return text, nil, api.ExitNotAllowed
	case errors.Is(err, crdt.ErrInvalid), errors.Is(err, stmt.ErrTooLarge):
		return text, []string{"a name must be a DNS label; variables, labels and SSH keys together must fit into 8 KiB and 64 entries"}, api.ExitUsage
	case errors.Is(err, crdt.ErrQuota):
		return text, []string{"delete instances that you no longer need: form ls, form rm"}, api.ExitUsage
	case errors.Is(err, crdt.ErrNoSecret):
		return text, []string{"form secret ls lists the secrets of an instance"}, api.ExitNotFound
	case errors.Is(err, crdt.ErrNotFound):
		return text, []string{"it was deleted in the meantime; to list your instances: form ls"}, api.ExitNotFound
	case errors.Is(err, stmt.ErrTicket), errors.Is(err, stmt.ErrKey):
		return text, nil, api.ExitUsage
	case errors.Is(err, syscall.EPIPE):
		return "standard output was closed", nil, api.ExitFailed
	case errors.As(err, &path) && errors.Is(err, fs.ErrNotExist):
		return text, []string{"check the path"}, api.ExitNotFound
	case errors.As(err, &path) && errors.Is(err, fs.ErrPermission):
		return text, []string{"check the file's owner and mode"}, api.ExitNotAllowed
	case !a.parsed:
		return text, nil, api.ExitUsage
	}
	return text, nil, api.ExitFailed
}

// defaultHint returns the hint for an error that has none.
func (a *app) defaultHint(code int) string {
	switch code {
	case api.ExitUsage:
		return fmt.Sprintf("for usage: %s --help", cmp.Or(a.command, "form"))
	case api.ExitNotFound:
		return "check the name: form ls, form pack ls, form node ls"
	case api.ExitNotAllowed:
		return "check the owner and your key: form ls --all, form key show"
	}
	return "run form doctor to look for the cause, or add --debug for details"
}

func problemHints(p *api.Problem) []string {
	if p.Hint != "" {
		return []string{p.Hint}
	}
	if p.Exit == api.ExitUnreachable {
		return []string{"run form doctor to look for the cause"}
	}
	return nil
}

// refusedHints returns the hints for a refused connection. It matches on phrases in the peer's
// reason, so every version of formd must keep them.
func (a *app) refusedHints(r *p2p.RefusedError) []string {
	if !r.ByPeer || strings.Contains(r.Reason, "form member add") || strings.Contains(r.Reason, "form key device add") { // the reason has its own hint
		return nil
	}
	wanted := "a private network needs its ticket: pass --ticket, set FORM_TICKET, or store it with form kit init --ticket"
	c, kitErr := a.loadKit() // on error, give only the general hints
	if kitErr == nil {
		if t, err := a.findTicket(c); err == nil && t != nil {
			if _, err := inviteExpiry(t); err != nil {
				wanted = fmt.Sprintf("your ticket is no longer valid (%v); get a new one, and store it with form kit init --ticket", err)
			}
		}
	}
	hints := []string{wanted, "to get a ticket, run this on a node that has the root key: form net invite --role owner"}
	if kitErr == nil && c.Owner != "" && strings.Contains(r.Reason, "a ticket admits it") {
		hints = append(hints, "or add your key on that node, without a ticket: form member add "+c.Owner)
	}
	return hints
}

func (a *app) explainUnreachable(u *swarm.UnreachableError) (text string, hints []string, code int) {
	text = u.Error()
	if u.Socket == "" {
		if len(u.Peers) > 0 {
			hints = append(hints, "check that formd runs on that machine and that its port is reachable from here; form doctor on that machine may help")
		} else {
			hints = append(hints, "to see which nodes are reachable: form peers, form node ls")
		}
		return text, hints, api.ExitUnreachable
	}
	info, err := os.Stat(u.Socket)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		text += ": there is no such socket"
		hints = append(hints, "start a daemon with formd run, which prints its socket in the \"ready\" line; if formd is running, its socket was deleted, so restart it")
	case errors.Is(err, fs.ErrPermission), strings.Contains(u.Err.Error(), "permission denied"):
		text += ": this user may not open it"
		return text, []string{ // formd gives its socket mode 0600, so no group has access
			"only root and the user that runs formd may open the socket; run this command with sudo",
			"or connect with your own key and a ticket: pass --peer TICKET; sudo form net invite --role owner prints one",
		}, api.ExitNotAllowed
	case err != nil:
		text += ": " + err.Error()
	case info.Mode()&fs.ModeSocket == 0:
		text += ": that is not a socket"
	case strings.Contains(u.Err.Error(), "refused"):
		text += ": the socket exists but nothing listens on it; formd has stopped or was killed"
		hints = append(hints, "start it again: formd run, or systemctl start formd")
	default:
		text += ": " + u.Err.Error()
		hints = append(hints, "formd may be overloaded or suspended; check its log")
	}
	return text, append(hints,
		"to use another socket, pass --api or set FORM_API",
		"to work without a daemon, pass a node's multiaddr or a ticket with --peer"), api.ExitUnreachable
}

// ignoreInterrupt turns Ctrl-C into success, for commands that run until they are interrupted.
func ignoreInterrupt(ctx context.Context, err error) error {
	if errors.Is(ctx.Err(), context.Canceled) {
		return nil
	}
	return err
}

func (a *app) exitCode(err error) int {
	_, _, code := a.explainError(err)
	return cmp.Or(code, api.ExitFailed)
}

// flagValues describes the values that each type of flag accepts.
var flagValues = map[string]string{
	"int": "a whole number", "int64": "a whole number", "uint": "a whole number of 0 or more", "uint16": "a whole number from 0 to 65535",
	"count": "no value", "float64": "a number", "duration": "a time such as 90s, 5m or 2h", "bool": "true or false",
}

// explainFlagError turns an error of the flag parser into a message for the user.
func explainFlagError(cmd *cobra.Command, err error) error {
	var unknown *pflag.NotExistError
	var invalid *pflag.InvalidValueError
	var missing *pflag.ValueRequiredError
	usage := cmd.CommandPath() + " --help"
	switch {
	case errors.As(err, &unknown) && unknown.GetSpecifiedShortnames() != "" && strings.Trim(unknown.GetSpecifiedShortnames(), "0123456789") == "":
		return usererr.Errorf(api.ExitUsage, "-%s is read as a flag, which %s does not have; numbers must not be negative",
			unknown.GetSpecifiedShortnames(), cmd.CommandPath()).Hint("for usage: %s", usage)
	case errors.As(err, &unknown):
		e := usererr.Errorf(api.ExitUsage, "%w", err)
		if near := spell.Nearest(unknown.GetSpecifiedName(), flagNames(cmd)); near != "" && unknown.GetSpecifiedShortnames() == "" {
			e.Hint("did you mean --%s?", near)
		}
		return e.Hint("for usage: %s", usage)
	case errors.As(err, &invalid):
		f := invalid.GetFlag()
		want, known := flagValues[f.Value.Type()]
		if !known {
			return usererr.Errorf(api.ExitUsage, "--%s %q: %w", f.Name, invalid.GetValue(), errors.Unwrap(err)).Hint("for usage: %s", usage)
		}
		return usererr.Errorf(api.ExitUsage, "--%s takes %s, not %q", f.Name, want, invalid.GetValue()).Hint("for usage: %s", usage)
	case errors.As(err, &missing):
		f := missing.GetFlag()
		return usererr.Errorf(api.ExitUsage, "--%s needs a value", f.Name).Hint("--%s: %s", f.Name, f.Usage)
	}
	return fmt.Errorf("%w", err)
}

func flagNames(cmd *cobra.Command) []string {
	var out []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			out = append(out, f.Name)
		}
	})
	return out
}
