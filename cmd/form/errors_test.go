package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
)

func exitOf(err error) int {
	_, _, code := (&app{parsed: true}).explainError(err)
	return code
}

func TestExplainError(t *testing.T) {
	a := &app{parsed: true}
	path := func(err error) error { return &os.PathError{Op: "open", Path: "f", Err: err} }
	for _, c := range []struct {
		err  error
		want int
		text string
	}{
		{usererr.Errorf(5, "no"), 5, "no"},
		{fmt.Errorf("x: %w", api.Problemf(api.ExitNotFound, "gone")), 3, "gone"},
		{fmt.Errorf("x: %w", context.DeadlineExceeded), 6, "timed out"},
		{fmt.Errorf("x: %w", context.Canceled), 1, "interrupted"},
		{formfile.ErrorList{{File: "F", Line: 1, Col: 2, Msg: "bad"}}, 2, "F:1:2: bad"},
		{&swarm.UnreachableError{Peers: []string{"/ip4/x"}, Err: errors.New("dial")}, 4, "peer /ip4/x does not answer: dial"},
		{&swarm.UnreachableError{Peers: []string{"/ip4/x"}, Err: context.DeadlineExceeded}, 6, "timed out: peer /ip4/x does not answer: context deadline exceeded"},
		{&swarm.UnreachableError{Socket: "/nonexistent/s", Err: errors.New("dial")}, 4, "no formd answers on /nonexistent/s: there is no such socket"},
		{&swarm.KeyError{Err: usererr.Errorf(3, "there is no key yet")}, 3, "there is no key yet"},
		{fmt.Errorf("pack: %w", store.ErrNotFound), 3, "pack: not found"},
		{fmt.Errorf("import: %w", store.ErrCorrupt), 1, "import: corrupt"},
		{path(os.ErrNotExist), 3, "open f: file does not exist"},
		{path(os.ErrPermission), 5, "open f: permission denied"},
		{fmt.Errorf("sign: %w", stmt.ErrInvalid), 2, "sign: crdt: invalid statement"},
		{fmt.Errorf("sign: %w", crdt.ErrQuota), 2, "sign: crdt: author is over its quota"},
		{fmt.Errorf("sign: %w", crdt.ErrNotFound), 3, "sign: " + crdt.ErrNotFound.Error()},
		{fmt.Errorf("sign: %w", stmt.ErrTooLarge), 2, "sign: stmt: statement too large"},
		{errors.New("boom"), 1, "boom"},
	} {
		text, hints, code := a.explainError(c.err)
		if text != c.text || code != c.want {
			t.Errorf("%v: %q, exit %d; want %q, exit %d", c.err, text, code, c.text, c.want)
		}
		for _, h := range hints {
			if strings.TrimSpace(h.String()) == "" {
				t.Errorf("%v: an empty hint", c.err)
			}
		}
	}
	before := &app{}
	if _, _, code := before.explainError(errors.New("unknown flag: --x")); code != api.ExitUsage {
		t.Errorf("an error before the command started: exit %d, want %d", code, api.ExitUsage)
	}
}

func TestSilentNodesHintAtAnotherNodeOnlyIfNoneAnswers(t *testing.T) {
	for _, isOne := range []bool{false, true} {
		_, hints, _ := (&app{}).explainError(&swarm.UnreachableError{Peers: []string{"/ip4/x", "/ip4/y"}, Err: errors.New("dial"), IsOneNode: isOne})
		if all := advice.Join(hints, "\n").String(); strings.Contains(all, "form node add") || strings.Contains(all, "--peer") == isOne {
			t.Errorf("only one node is silent = %v: %s", isOne, all)
		}
	}
}

func TestOnlyAUserWithoutANetworkIsToldToAddANode(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	if code, _, talk := newHome(t).form("ls", "--api", socket); code != api.ExitUnreachable || strings.Contains(talk, "form node add") {
		t.Errorf("a named socket: exit %d: %s", code, talk)
	}
	_, err := swarm.Route{Socket: socket, NoNetwork: true}.Dial(t.Context(), swarm.Config{}, nil)
	if _, hints, _ := (&app{}).explainError(err); !strings.Contains(advice.Join(hints, "\n").String(), "form node add") {
		t.Errorf("without a network: %q", hints)
	}
}

func TestSocketPermissionHints(t *testing.T) {
	_, hints, code := (&app{}).explainError(&swarm.UnreachableError{Socket: t.TempDir(), Err: os.ErrPermission})
	if all := advice.Join(hints, "\n").String(); code != api.ExitNotAllowed || !strings.Contains(all, "sudo") || !strings.Contains(all, "--peer TICKET") || strings.Contains(all, "group") {
		t.Errorf("exit %d: %s", code, all)
	}
}

func TestMissingBaseNamesImport(t *testing.T) {
	h := newHome(t)
	a, _, _ := h.app()
	w := h.shelf()
	defer w.close()
	_, unpublished := a.packer(w.s).FetchBase(t.Context(), "none:1")
	_, missing := a.packer(w.s).EnsureBase(t.Context(), "none:1")
	a.flags.api = "unix://" + h.socket() + "-none"
	_, unreachable := a.packer(w.s).EnsureBase(t.Context(), "none:1")
	for _, err := range []error{unpublished, missing, unreachable} {
		if _, hints, _ := a.explainError(err); strings.Count(advice.Join(hints, "\n").String(), "form base import FILE") != 1 {
			t.Errorf("%v: %q", err, hints)
		}
	}
}

func TestErrorsHaveACodeInJSON(t *testing.T) {
	h := newHome(t)
	for args, want := range map[string]codes.Code{"status nosuch": codes.NotFound, "scale nosuch": codes.InvalidInput} {
		exit, out, talk := h.form(append([]string{"--json"}, strings.Fields(args)...)...)
		var got struct{ Error jsonError }
		err := json.Unmarshal([]byte(talk[strings.LastIndex(strings.TrimSpace(talk), "\n")+1:]), &got)
		if err != nil || out != "" || got.Error.Code != want || got.Error.Exit != exit || !strings.Contains(talk, "error: "+got.Error.Text) {
			t.Errorf("form %s: exit %d, output %q and the messages %s; want no output, and the code %q in the last line", args, exit, out, talk, want)
		}
	}
}
