package mcpserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/bounded"
	"github.com/formthefog/formation/store/run"
)

const (
	// A result has the last maxOutput bytes of each stream. The server keeps more, so that it finds a
	// secret that crosses the cut.
	maxOutput  = 12 << 10
	keptOutput = 1 << 20
	// minSecret is the length of the shortest text that is hidden. Shorter ones occur in any output.
	minSecret    = 6
	hiddenSecret = "[secret]"
)

type execInput struct {
	Instance string   `json:"instance" jsonschema:"name or ID; NAME/0 for a certain replica"`
	Command  []string `json:"command" jsonschema:"the program and its arguments; for a shell command: sh, -c and the text"`
	User     string   `json:"user,omitempty" jsonschema:"default root, or the user of a container image"`
	Workdir  string   `json:"workdir,omitempty"`
	Stdin    string   `json:"stdin,omitempty" jsonschema:"the command's input"`
	timeLimit
}

type execResult struct {
	ExitCode *int   `json:"exit_code,omitempty"` // nil if the command has not ended
	Stdout   string `json:"stdout"`
	Stderr   string `json:"stderr"`
}

// exec asks the person only if the checkpoint fails. A command may be needed to mend the cause.
func (s *Server) exec(ctx context.Context, c *client.Client, in execInput) (outcome, error) {
	i, h, err := findReplica(ctx, c, in.Instance)
	if err != nil {
		return outcome{}, err
	}
	err = s.checkpointBeforeCommand(ctx, c, i, h)
	if err == nil {
		return runCommand(ctx, c, i, h, in)
	}
	if _, failed := errors.AsType[checkpointFailure](err); !failed || ctx.Err() != nil || !stmt.IsLabel(i.Name) {
		return outcome{}, err
	}
	progress.Warn(ctx, client.KindDisk, "the checkpoint before this command failed: %v", err)
	target := replicaName(i.Name, h)
	return outcome{proposal: &proposal{
		question: fmt.Sprintf("Run a command in %s, although the checkpoint before it has failed? Nothing brings back what the command deletes. The command is %s, with %s of input.",
			target, quoteForPerson(in.Command...), phrase.Bytes(uint64(len(in.Stdin)))),
		command:  s.command(slices.Concat([]string{"exec", target, "--"}, in.Command)...),
		carryOut: func(ctx context.Context, c *client.Client) (outcome, error) { return runCommand(ctx, c, i, h, in) },
	}}, nil
}

func runCommand(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, in execInput) (out outcome, err error) {
	if len(in.Command) == 1 && strings.Contains(in.Command[0], " ") { // only for an error: a program's path may have a space
		defer func() {
			if err != nil {
				progress.Note(ctx, "exec", `command is the program and its arguments, one item each; for a shell, use ["sh", "-c", TEXT]`)
			}
		}()
	}
	secrets, err := readSecrets(ctx, c, i, h)
	if err != nil {
		return out, err
	}
	stdout, stderr := bounded.Tail{Max: keptOutput}, bounded.Tail{Max: keptOutput}
	command := guests.Command{
		Argv: in.Command, User: in.User, Workdir: in.Workdir,
		IO: guestwire.ExecIO{Stdout: &stdout, Stderr: &stderr},
	}
	if in.Stdin != "" {
		command.IO.Stdin = strings.NewReader(in.Stdin)
	}
	code, err := guests.RunCommand(ctx, c, i, h, command)
	show := func(b *bounded.Tail) string {
		text := hideSecrets(plainText(b.String()), secrets)
		if len(text) > maxOutput {
			out.cut = "Only the end of the output is shown; to see more, filter it in the command, as with grep or head."
			return "…" + strings.ToValidUTF8(text[len(text)-maxOutput:], "")
		}
		return text
	}
	result := execResult{Stdout: show(&stdout), Stderr: show(&stderr)}
	if err == nil {
		result.ExitCode = &code
	} else if exit := client.ExitCode(err); exit == api.ExitFailed || exit == api.ExitTimeout {
		progress.Warn(ctx, "exec", "the command may have run, in part or in whole; check its effects before you repeat it")
	}
	if result != (execResult{}) {
		out.result = result
	}
	return out, err
}

// printSecrets prints each secret file with a zero byte after it, and then the environment.
const printSecrets = `for f in ` + guestwire.SecretsDir + `/* ` + guestwire.SecretsDir +
	`/.[!.]*; do if [ -f "$f" ]; then cat "$f" || exit; printf '\0'; fi; done
printf %s '` + environmentMark + `'; cat /proc/self/environ`

const environmentMark = "-- environment --"

// usualVariables are in every environment, and are no secrets.
var usualVariables = []string{"PATH", "HOME", "HOSTNAME", "USER", "LOGNAME", "SHELL", "TERM", "LANG", "PWD"}

// readSecrets returns the values of an instance's secrets, so that a command such as env does not put them
// into the AI agent's context by accident. It asks the guest, because a limited key cannot decrypt them.
func readSecrets(ctx context.Context, c *client.Client, i api.Instance, h client.Ref) ([]string, error) {
	list, err := secrets.List(ctx, c, i)
	if err != nil || len(list) == 0 {
		return nil, err
	}
	stdout, stderr := bounded.Tail{Max: keptOutput}, bounded.Tail{Max: keptOutput}
	code, err := guests.RunCommand(ctx, c, i, h, guests.Command{
		Argv: []string{"sh", "-c", printSecrets}, User: "root", Workdir: "/",
		IO: guestwire.ExecIO{Stdout: &stdout, Stderr: &stderr},
	})
	if err != nil {
		return nil, err
	}
	files, environment, complete := strings.Cut(stdout.String(), environmentMark)
	if code != 0 || !complete {
		return nil, usererr.Errorf(api.ExitFailed, "the command was not run, because the secrets of %s could not be read to hide them in its output", i.Name).
			Hint("the person can use {form exec %s}", i.Name)
	}
	values := strings.Split(files, "\x00")
	// The names in a bundle of variables are secret too, so any variable may come from there.
	bundled := slices.ContainsFunc(list, func(s api.Secret) bool { return run.IsVariablesSecret(s.Name) })
	own := variables.RevealIn(c, i).Spec.Env
	for entry := range strings.SplitSeq(environment, "\x00") {
		name, value, _ := strings.Cut(entry, "=")
		isPublic := own[name] == value || slices.Contains(usualVariables, name) || value == i.Name
		if bundled && !isPublic || slices.ContainsFunc(list, func(s api.Secret) bool { return s.Name == name }) {
			values = append(values, value)
		}
	}
	return values, nil
}

// hideSecrets replaces each line of each secret in a plain text.
func hideSecrets(text string, secrets []string) string {
	var lines []string
	for line := range strings.Lines(plainText(strings.Join(secrets, "\n"))) {
		if line = strings.TrimSpace(line); len(line) >= minSecret {
			lines = append(lines, line)
		}
	}
	slices.SortFunc(lines, func(x, y string) int { return cmp.Compare(len(y), len(x)) }) // one secret may start with another
	var pairs []string
	for _, line := range lines {
		pairs = append(pairs, line, hiddenSecret)
	}
	return strings.NewReplacer(pairs...).Replace(text)
}
