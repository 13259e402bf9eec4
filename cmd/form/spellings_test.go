package main

import (
	"encoding/json"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/testing/doctest"
)

func TestReleasedCommandsAndFlagsExist(t *testing.T) {
	doctest.ResolveReleased(t, "testdata/released-commands.txt", newRootCommand(&app{}))
}

func TestGuessesReachTheirCommand(t *testing.T) {
	for line, want := range map[string]string{
		"ps -a": "ls", "deploy --name web": "ship", "stop web db": "stop", "exec -it web sh -l": "exec", "delete -f web": "rm",
		"secrets unset web A": "secret rm", "secrets list web": "secret ls", "snapshot delete web one": "checkpoint rm", "build .": "build",
		"backup ls web": "backups ls", "--config backup backup list --project blog": "backups ls", "backup create web -o f": "backups create",
		"compose up -d": "compose up", "shell web": "shell", "apps": "ls", "history web": "releases", "drain beta --wait": "drain",
		// These words are instances.
		"backup ls -o f": "backup", "backup -qo f create": "backup", "backup web": "backup", "jobs list": "jobs", "exec backup ls": "exec",
	} {
		args := respellBackup(strings.Fields(line))
		root := newRootCommand(&app{})
		cmd, _, _ := root.Find(args) // Resolve returns the same error
		if err := doctest.Resolve(root, args, doctest.Block); err != nil || cmd.CommandPath() != "form "+want {
			t.Errorf("form %s runs %s, want form %s: %v", line, cmd.CommandPath(), want, err)
		}
	}
}

func TestWrongGuessesGetAHint(t *testing.T) {
	h := newHome(t)
	hints := map[string]string{
		"run nginx": "form ship", "run -dp 80:80 nginx": "form ship", "deploy --port 80": "--public", "build -t web .": "--name",
		"backup ls": "usage: form backups ls", "invite": "mean: form member invite\n", "add": "form domain add, form jobs add", "shp --wait": "form ship",
		"restore db db.backup": "form restore db.backup --name db\n", "restore db.backup db": "form restore db.backup --name db\n",
		"undrain beta": "form node undrain beta\n", "ls --kit k": "--config", "node drian beta": "form node drain beta\n",
	}
	for _, g := range commandGuesses {
		for word := range strings.FieldsSeq(g.words) {
			hints[g.after+" "+word] = g.hint
		}
	}
	for line, want := range hints {
		if code, _, talk := h.form(strings.Fields(line)...); code != api.ExitUsage || !strings.Contains(talk, want) {
			t.Errorf("form %s exits %d with %q, want the hint %q", line, code, talk, want)
		}
	}
	for _, g := range slices.Concat(commandGuesses, flagGuesses) {
		for _, m := range regexp.MustCompile(`[:,] form ([^;,]+)`).FindAllStringSubmatch(g.hint, -1) {
			if err := doctest.Resolve(newRootCommand(&app{}), strings.Fields(m[1]), doctest.Inline); err != nil {
				t.Errorf("%s: %v", g.hint, err)
			}
		}
	}
}

func TestNoWordNamesTwoCommands(t *testing.T) {
	for queue := []*cobra.Command{newRootCommand(&app{})}; len(queue) > 0; queue = append(queue[1:], queue[0].Commands()...) {
		words := slices.Sorted(slices.Values(listCommandWords(queue[0])))
		if len(slices.Compact(slices.Clone(words))) != len(words) {
			t.Errorf("%s has a word twice: %s", queue[0].CommandPath(), words)
		}
	}
}

func TestGroupedHelpHasEachFlagOnce(t *testing.T) {
	for _, name := range []string{"ship", "update"} {
		c := commandAt(newRootCommand(&app{}), []string{name})
		usage := c.UsageString()
		c.Flags().VisitAll(func(f *pflag.Flag) {
			if n := len(regexp.MustCompile(`(?m)^  (-.,|   ) --`+f.Name+`[ \[]`).FindAllString(usage, -1)); n != 1 && !f.Hidden {
				t.Errorf("form %s --help lists --%s %d times; see shipFlagGroups", name, f.Name, n)
			}
		})
	}
}

func TestStopTakesSeveralInstances(t *testing.T) {
	h := newHome(t)
	web, db := h.addInstance(appspec.Spec{Name: "web", Replicas: 1}), h.addInstance(appspec.Spec{Name: "db", Replicas: 1})
	if code, _, talk := h.form("stop", "web", "typo"); code != api.ExitNotFound || h.spec(web).Phase == appspec.PhaseStopped {
		t.Fatalf("with an unknown name: exit %d, and web is %s: %s", code, h.spec(web).Phase, talk)
	}
	code, out, talk := h.form("stop", "web", "db", web, "--json")
	var done []change
	must(t, json.Unmarshal([]byte(out), &done))
	if code != api.ExitOK || len(done) != 2 || h.spec(web).Phase != appspec.PhaseStopped || h.spec(db).Phase != appspec.PhaseStopped {
		t.Errorf("exit %d: %s%s", code, out, talk)
	}
}

func TestEnvSetsAndRemovesVariables(t *testing.T) {
	h := newHome(t)
	web := h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	for _, line := range []string{"env set web A=1,2 B=3", "env unset web B"} {
		if code, _, talk := h.form(strings.Fields(line)...); code != api.ExitOK {
			t.Fatalf("form %s exits %d: %s", line, code, talk)
		}
	}
	if code, _, _ := h.form("env", "unset", "web", "A=1"); code != api.ExitUsage || !maps.Equal(h.plainSpec(web).Env, map[string]string{"A": "1,2"}) {
		t.Errorf("exit %d, and the variables are %v", code, h.spec(web).Env)
	}
}

func TestUpdateEmptiesDisksOnlyWhenAsked(t *testing.T) {
	h := newHome(t)
	web := h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	for line, recreates := range map[string]bool{
		"update web": false, "update web --wait": false, "update web --recreate --env A=1": false, "update web --recreate": true, "manage update web": false,
	} {
		before := h.spec(web).Generation
		if code, _, talk := h.form(strings.Fields(line)...); (code == api.ExitOK) != recreates || (h.spec(web).Generation != before) != recreates {
			t.Errorf("form %s exits %d: %s", line, code, talk)
		}
	}
}

// listCommandWords returns the words that may follow a command.
func listCommandWords(parent *cobra.Command) (words []string) {
	for _, c := range parent.Commands() {
		words = append(append(words, c.Name()), c.Aliases...)
	}
	return words
}

func TestFirstGuessesWork(t *testing.T) {
	h := newHome(t)
	h.addInstance(appspec.Spec{Name: "web", Replicas: 1, Env: map[string]string{"MODE": "a b"}})
	h.addNode(testKey(2), "beta", nil)
	h.wantOutput("nodes", "beta")
	h.wantOutput("inspect web", "variables: 'MODE=a b'")
	h.wantOutput("scale web=3", "scaling to 3")
	h.wantOutput("apps list", "web")
	h.wantMessage("proxy 5432:5432 web", api.ExitUsage, "form forward 5432:5432 web")
	h.wantOutput("stop web --wait", "web: stopped")
	h.wantMessage("node", api.ExitUsage, "needs a subcommand")
	h.wantMessage("node drain beta", api.ExitNotAllowed, "run the command on the host of beta")
}

func TestListingsWithoutAnInstanceShowAll(t *testing.T) {
	h := newHome(t)
	h.wantMessage("secrets list", api.ExitOK, "you have no instances")
	for _, name := range []string{"db", "web"} {
		h.addInstance(appspec.Spec{Name: name, Replicas: 1})
		h.formWithStdin("x", "secret", "set", name, "KEY_OF_"+name)
	}
	h.wantOutput("secrets list", "KEY_OF_db", "KEY_OF_web")
	for _, line := range []string{"secrets", "volumes list", "checkpoints"} {
		h.wantOutput(line, "db:", "web:")
		h.wantMessage(line+" --json", api.ExitUsage, "one INSTANCE")
	}
}

func TestHintsKeepTheSwarm(t *testing.T) {
	h := newHome(t)
	h.wantMessage("--api unix://"+h.socket()+" stop web", api.ExitNotFound, "form --api unix://"+h.socket()+" ls")
	h.wantMessage("--peer /dns4/localhost --peer form1secret pack rm web", api.ExitNotFound, "form --peer /dns4/localhost pack ls")
}

func TestExecReadsItsFlagsUpToTheCommand(t *testing.T) {
	for line, want := range map[string]string{
		"web -u ann -- ls -l": "ann: web ls -l", "web -u ann ls -u": "ann: web ls -u", "-u ann web ls -u bob": "ann: web ls -u bob",
		"web -- -x": ": web -- -x", "-- web -x": ": web -x",
	} {
		exec := commandAt(newRootCommand(&app{}), []string{"exec"})
		must(t, exec.ParseFlags(strings.Fields(line)))
		words, err := parseFlagsAfterInstance(exec, exec.Flags().Args())
		if got := exec.Flag("user").Value.String() + ": " + strings.Join(words, " "); err != nil || got != want {
			t.Errorf("form exec %s: %q, %v; want %q", line, got, err, want)
		}
	}
	h := newHome(t)
	h.wantMessage("exec web --api unix:///none.sock -- ls", api.ExitUnreachable, "/none.sock")
	h.wantMessage("exec web --nonsense -- ls", api.ExitUsage, "--nonsense")
}
