package client

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"strings"
	"syscall"

	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
)

// Explain maps an error to its text, hints and exit code.
// The order of the cases matters: a revoked key explains every refusal, then come errors written for the user,
// then timeouts and interrupts, then the errors of other packages.
func Explain(err error) (text string, hints []advice.Text, code int) {
	var (
		userErr     *usererr.Error
		problem     *api.Problem
		unreachable *swarm.UnreachableError
		key         *swarm.KeyError
		files       formfile.ErrorList
		refused     *p2p.RefusedError
		listen      *p2p.ListenError
		path        *fs.PathError
	)
	text = err.Error()
	switch {
	case errors.Is(err, crdt.ErrRevokedKey):
		return text, revokedKeyHints, api.ExitNotAllowed
	case errors.As(err, &userErr):
		return userErr.Text, userErr.Hints, userErr.Code
	case errors.As(err, &key) && !errors.As(key.Err, &userErr):
		return Explain(key.Err)
	case errors.As(err, &files):
		return text, nil, api.ExitUsage
	case errors.Is(err, context.DeadlineExceeded) && errors.As(err, &unreachable) && len(unreachable.Peers) > 0:
		text, hints, _ = explainUnreachable(unreachable) // a dial has its own limit, which --timeout does not raise
		return "timed out: " + text, hints, api.ExitTimeout
	case errors.Is(err, context.DeadlineExceeded):
		return "timed out", hint(TimeoutHint), api.ExitTimeout
	case errors.Is(err, context.Canceled):
		return "interrupted", nil, api.ExitFailed
	case errors.As(err, &unreachable):
		return explainUnreachable(unreachable)
	case errors.As(err, &problem):
		return problem.Error(), problemHints(problem), api.ExitCode(problem)
	case errors.As(err, &refused):
		return text, nil, api.ExitNotAllowed
	case errors.Is(err, swarm.ErrNetwork):
		return text, hint("pass the swarm's ticket with --ticket; {form member invite} prints one"), api.ExitNotAllowed
	case errors.Is(err, p2p.ErrNoNetwork):
		return text, hint("use the address of a formd: its \"ready\" line and {form node status} show it"), api.ExitUnreachable
	case errors.As(err, &listen):
		return text, nil, api.ExitFailed
	case errors.Is(err, keystore.ErrPassword):
		return text, []advice.Text{
			advice.Textf("form reads the password from FORM_PASSWORD, FORM_PASSWORD_FILE, PASSWORD or the kit's password file, in this order"),
			advice.Textf(LostPasswordHint),
		}, api.ExitNotAllowed
	case errors.Is(err, keystore.ErrExposed):
		return text, hint("if anyone may have read this key, replace it: {form key new --force}"), api.ExitNotAllowed
	case errors.Is(err, keystore.ErrFormat):
		return text, hint("restore the key from its recovery words: {form key import --force}"), api.ExitUsage
	case errors.Is(err, store.ErrLocked):
		return text, hint("another form process is using the pack store; wait for it, or set a different XDG_DATA_HOME"), api.ExitFailed
	case errors.Is(err, store.ErrCorrupt):
		return text, hint("the data does not match its hash; get it again from another source"), api.ExitFailed
	case errors.Is(err, store.ErrNotFound):
		return text, hint("to list the packs and bases on this machine: {form pack ls}, {form base ls}"), api.ExitNotFound
	case errors.Is(err, store.ErrBusy):
		return text, nil, api.ExitUnreachable
	case errors.Is(err, store.ErrNoPeer):
		return text, hint("no reachable peer has it; to check the connections: {form net peers}, {form node ls}"), api.ExitNotFound
	case errors.Is(err, crdt.ErrNotOwner):
		return text, hint(UseOwnersKey), api.ExitNotAllowed
	case errors.Is(err, stmt.ErrAuthority), errors.Is(err, stmt.ErrExpired):
		return text, nil, api.ExitNotAllowed
	case errors.Is(err, stmt.ErrInvalid), errors.Is(err, stmt.ErrTooLarge):
		return text, hint("a name must be a DNS label; variables, labels and SSH keys together must fit into 8 KiB and 64 entries"), api.ExitUsage
	case errors.Is(err, crdt.ErrQuota):
		return text, hint("delete instances that you no longer need: {form ls}, {form rm}"), api.ExitUsage
	case errors.Is(err, crdt.ErrNoSecret):
		return text, hint("{form secret ls} lists the secrets of an instance"), api.ExitNotFound
	case errors.Is(err, crdt.ErrNotFound):
		return text, hint("it was deleted in the meantime; to list your instances: {form ls}"), api.ExitNotFound
	case errors.Is(err, stmt.ErrTicket), errors.Is(err, stmt.ErrKey):
		return text, nil, api.ExitUsage
	case errors.Is(err, syscall.EPIPE):
		return "standard output was closed", nil, api.ExitFailed
	case errors.As(err, &path) && errors.Is(err, fs.ErrNotExist):
		return text, hint("check the path"), api.ExitNotFound
	case errors.As(err, &path) && errors.Is(err, fs.ErrPermission):
		return text, hint("check the file's owner and mode"), api.ExitNotAllowed
	}
	return text, nil, api.ExitFailed
}

func hint(format string, args ...any) []advice.Text {
	return []advice.Text{advice.Textf(format, args...)}
}

// explainProblem turns a problem that the client has found itself into an error that takes hints with commands.
func explainProblem(p *api.Problem) *usererr.Error { return usererr.Errorf(p.Exit, "%w", p) }

func problemHints(p *api.Problem) []advice.Text {
	if p.Hint != "" {
		return []advice.Text{advice.FromSentence(p.Hint)}
	}
	if codes.Of(p) == codes.NotDevice { // the key had a session, so it was a device
		return revokedKeyHints
	}
	if p.Exit == api.ExitUnreachable {
		return hint("run {form doctor} to look for the cause")
	}
	return nil
}

func explainUnreachable(u *swarm.UnreachableError) (text string, hints []advice.Text, code int) {
	text = u.Error()
	if u.Socket == "" {
		if len(u.Peers) > 0 {
			hints = append(hints, advice.Textf("check that formd runs on that machine and that its port is reachable from here; {form doctor} on that machine may help"))
		}
		if len(u.Peers) > 0 && !u.IsOneNode {
			hints = append(hints,
				advice.Textf("if your network has another node, name it once, and the kit remembers it: {form ls --peer ADDRESS}; {form node status} on that node prints its address"))
		} else {
			hints = append(hints, advice.Textf("to see which nodes are reachable: {form net peers}, {form node ls}"))
		}
		return text, hints, api.ExitUnreachable
	}
	info, err := os.Stat(u.Socket)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		text += ": there is no such socket"
		hints = append(hints,
			advice.Textf("start a daemon with formd run, which prints its socket in the \"ready\" line; if formd is running, its socket was deleted, so restart it"))
		if u.NoNetwork {
			hints = append(hints, advice.Textf("if you have no network yet, make a server your first node: {form node add USER@HOST}"))
		}
	case errors.Is(err, fs.ErrPermission), strings.Contains(u.Err.Error(), "permission denied"):
		text += ": this user may not open it"
		return text, []advice.Text{ // formd gives its socket mode 0600, so no group has access
			advice.Textf("only root and the user that runs formd may open the socket; run this command with sudo"),
			advice.Textf("or connect with your own key and a ticket: pass --peer TICKET; sudo {form member invite --role owner} prints one"),
		}, api.ExitNotAllowed
	case err != nil:
		text += ": " + err.Error()
	case info.Mode()&fs.ModeSocket == 0:
		text += ": that is not a socket"
	case strings.Contains(u.Err.Error(), "refused"):
		text += ": the socket exists but nothing listens on it; formd has stopped or was killed"
		hints = append(hints, advice.Textf("start it again: formd run, or systemctl start formd"))
	default:
		text += ": " + u.Err.Error()
		hints = append(hints, advice.Textf("formd may be overloaded or suspended; check its log"))
	}
	return text, append(hints,
		advice.Textf("to use another socket, pass --api or set FORM_API"),
		advice.Textf("to work without a daemon, pass a node's multiaddr or a ticket with --peer")), api.ExitUnreachable
}

// LostPasswordHint tells the way back to a key whose password is lost.
const LostPasswordHint = "if the password is lost, restore the key from its recovery words: {form key import --force}"

// ExitCode returns the exit code of an error, one of api.Exit*.
func ExitCode(err error) int {
	if err == nil {
		return api.ExitOK
	}
	_, _, code := Explain(err)
	return cmp.Or(code, api.ExitFailed)
}

// Code returns the code of an error of this package, or "" for nil.
func Code(err error) codes.Code {
	if code := codes.Of(err); code != codes.Other {
		return code
	}
	return api.CodeOfExit(ExitCode(err))
}

var revokedKeyHints = []advice.Text{
	advice.Textf("replace the revoked key: run {form key new --out new.key}, and set FORM_KEY_FILE=new.key"),
	advice.Textf("then the owner adds the new key's ID: {form key device add KEY --may SCOPES}"),
}

// UseOwnersKey is the hint for an action that a limited key may not take.
const UseOwnersKey = "use the owner's key: set --config or FORM_KEY_FILE, and unset FORM_OWNER"

// TimeoutHint names a flag of form. Other front ends replace it.
const TimeoutHint = "use --timeout to allow more time"
