package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/spell"
	"github.com/formthefog/formation/p2p"
)

// reportError prints a command's error, if any, and returns the exit code.
func (a *app) reportError(err error) int {
	if err == nil {
		return api.ExitOK
	}
	if status, ok := errors.AsType[usererr.ExitStatus](err); ok {
		return int(status)
	}
	text, hints, code := a.explainError(err)
	interrupted := errors.Is(err, context.Canceled) // whoever did that needs no hint and no code
	if len(hints) == 0 && !interrupted {
		hints = append(hints, a.defaultHint(code))
	}
	if code == api.ExitUsage || code == api.ExitNotFound {
		hints = hintDetachedMode(a.args, hints)
	}
	a.p.Fail(text, hints)
	if a.flags.json && !interrupted { // standard output stays empty, as scripts expect
		answer := jsonError{Code: client.Code(err), Text: text, Hints: advice.RenderAll(hints, nil), Exit: code}
		if code != client.ExitCode(err) {
			answer.Code = api.CodeOfExit(code)
		}
		line, _ := json.Marshal(map[string]jsonError{"error": answer}) // texts and numbers always encode
		a.p.Raw(string(line))
	}
	return code
}

// jsonError is an error in --json.
type jsonError struct {
	Code  codes.Code `json:"code"`
	Text  string     `json:"text"`
	Hints []string   `json:"hints"`
	Exit  int        `json:"exit"`
}

// explainError is client.Explain with what only form knows: its kit and its command line.
func (a *app) explainError(err error) (text string, hints []advice.Text, code int) {
	text, hints, code = client.Explain(err)
	_, written := errors.AsType[*usererr.Error](err)
	_, badKit := errors.AsType[*kit.ConfigError](err)
	refused, isRefused := errors.AsType[*p2p.RefusedError](err)
	switch {
	case written:
	case badKit:
		return text, []advice.Text{advice.Textf("correct the file, or write a new one: {form kit init --force}")}, api.ExitUsage
	case code == api.ExitTimeout && a.overdueStep != "":
		text += " (" + a.overdueStep + ")"
	case len(hints) > 0:
	case isRefused && code == api.ExitNotAllowed:
		text, hints = strings.Replace(text, refused.Reason, phrase.Refusal(refused.Reason), 1), a.refusedHints(refused)
	case !a.parsed && code == api.ExitFailed && !errors.Is(err, context.Canceled):
		code = api.ExitUsage
	}
	return text, hints, code
}

// defaultHint returns the hint for an error that has none.
func (a *app) defaultHint(code int) advice.Text {
	switch code {
	case api.ExitUsage:
		return advice.Textf("for usage: %s --help", cmp.Or(a.command, "form"))
	case api.ExitNotFound:
		return advice.Textf("check the name: {form ls}, {form pack ls}, {form node ls}")
	case api.ExitNotAllowed:
		return advice.Textf("check the owner and your key: {form ls --all}, {form key show}")
	}
	return advice.Textf("run {form doctor} to look for the cause, or add --debug for details")
}

// refusedHints returns the hints for a refused connection.
func (a *app) refusedHints(r *p2p.RefusedError) []advice.Text {
	if !r.ByPeer || r.Code == codes.OwnerRemoved || r.Code == codes.NotDevice { // the reason has its own hint
		return nil
	}
	wanted := advice.Textf("a private network needs its ticket: pass --ticket, set FORM_TICKET, or store it with {form kit init --ticket}")
	c, kitErr := a.loadKit() // on error, give only the general hints
	if kitErr == nil {
		if t, err := a.findTicket(c); err == nil && t != nil {
			if t.Public() {
				return publicRefusalHints(t)
			}
			if _, err := inviteExpiry(t); err != nil {
				wanted = advice.Textf("your ticket is no longer valid (%v); get a new one, and store it with {form kit init --ticket}", err)
			}
		}
	}
	hints := []advice.Text{wanted, advice.Textf("to get a ticket, run this on a node that has the root key: {form member invite --role owner}")}
	if kitErr == nil && c.Owner != "" && r.Code == codes.OwnerUnknown {
		hints = append(hints, advice.Textf("or add your key on that node, without a ticket: {form member add %s}", c.Owner))
	}
	return hints
}

// ignoreInterrupt turns Ctrl-C into success, for commands that run until they are interrupted.
func ignoreInterrupt(ctx context.Context, err error) error {
	if errors.Is(ctx.Err(), context.Canceled) {
		return nil
	}
	return err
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
	if words := cmd.Flags().Args(); cmd.HasSubCommands() && len(words) > 0 { // the flag may belong to a mistyped command
		if err := cmd.ValidateArgs(words); err != nil {
			return err
		}
	}
	switch {
	case errors.As(err, &unknown) && unknown.GetSpecifiedShortnames() != "" && strings.Trim(unknown.GetSpecifiedShortnames(), "0123456789") == "":
		return usererr.Errorf(api.ExitUsage, "-%s is read as a flag, which %s does not have; numbers must not be negative",
			unknown.GetSpecifiedShortnames(), cmd.CommandPath()).Hint("for usage: %s", usage)
	case errors.As(err, &unknown):
		e := usererr.Errorf(api.ExitUsage, "%w", err)
		dashes := "--"
		if unknown.GetSpecifiedShortnames() != "" {
			dashes = "-"
		}
		if hint := hintForFlag(cmd, dashes+unknown.GetSpecifiedName()); hint != "" {
			e.Hint("%s", hint)
		} else if near := spell.Nearest(unknown.GetSpecifiedName(), flagNames(cmd)); near != "" && dashes == "--" {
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
