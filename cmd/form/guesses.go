package main

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/protocol/tree"
)

// A guess answers words that users of Docker, Fly or Incus may type after a command, and that form lacks.
type guess struct{ after, words, hint string }

const hintShipImage = "to run an image as a new instance: form ship nginx:1.27 --name web --public 80"

// commandGuesses answers unknown commands. after is a path.
var commandGuesses = []guess{
	{"", "launch create", "to run this folder or an image: form ship; to start a plain server: form new"},
	{"", "setup login auth", "to set up this machine: form kit init"},
	{"", "logout", "to make form ask for the key's password again: form key lock"},
	{"", "whoami", "did you mean: form key show"},
	{"", "app container containers instance machine machines service services vm", "the commands for instances need no such word: form ls, form stop INSTANCE"},
	{"", "stack", "to run a compose file: form up; to stop it: form down"},
	{"", "sh bash attach console", "for a shell: form shell INSTANCE; for the console in a browser: form ui"},
	{"", "kill pause suspend", "did you mean: form stop"},
	{"", "resume unpause", "did you mean: form start"},
	{"", "release", "did you mean: form releases"},
	{"", "undo revert", "did you mean: form rollback"},
	{"", "set edit resize", "to change settings: form update INSTANCE --env K=V --memory 1G"},
	{"", "open port ports ips", "did you mean: form urls"},
	{"", "expose", "to open a port to everybody: form update INSTANCE --public 80"},
	{"", "port-forward tunnel", "did you mean: form forward"},
	{"", "cert certs dns", "a domain gets its certificate by itself: form domain add INSTANCE HOST"},
	{"", "storage data", "to list volumes: form disk ls INSTANCE; to add one: form update INSTANCE --volume /data"},
	{"", "file copy scp sftp", "to copy files: form cp SRC DST; to copy an instance: form clone INSTANCE NEW"},
	{"", "rename", "a name cannot change; to make a copy with another name: form clone INSTANCE NEW"},
	{"", "export save", "for an instance's data: form backups create; for a pack: form pack export"},
	{"", "import load", "for a backup: form restore; for a pack: form pack import; for a saved image: form ship FILE.tar"},
	{"", "image", "form keeps images as packs: form pack ls"},
	{"", "rmi", "did you mean: form pack rm"},
	{"", "pull push", "form ship pulls an image, and sends it to the swarm; to fetch a pack: form pack pull"},
	{"", "cron schedule", "did you mean: form jobs"},
	{"", "cluster swarm server servers", "to list the nodes: form node ls; to add a server: form node add HOST"},
	{"", "token tokens", "to give a limited key its rights: form key device add KEY --may deploy:web"},
	{"backups", "restore", "did you mean: form restore"},
	{"backups", "schedule add enable", "did you mean: form backups set"},
	{"config", "set unset edit", "to change an instance: form update INSTANCE --env K=V --memory 1G"},
	{"config", "show get", "to see an instance's settings: form inspect INSTANCE"},
	{"compose", "ps logs exec stop start restart", "each service is an instance: form ls, form logs INSTANCE"},
	{"env", "ls list get", "to see an instance's variables: form inspect INSTANCE"},
	{"key", "forget", "did you mean: form key lock"},
	{"node", "invite join", "to add a server: form node add HOST; for a ticket: form member invite --role node"},
	{"secret", "add create", "did you mean: form secret set"},
	{"secret", "import", "to set the secrets of a file: form ship --env-file .env"},
	{"volume", "create add extend resize", "to add or enlarge a volume: form update INSTANCE --volume /data:10G"},
}

// flagGuesses answers unknown flags. after has the names of commands, or is empty for all.
var flagGuesses = []guess{
	{"ship update", "-p --publish --port", "--public PORT opens a port to everybody; form forward brings one to this machine"},
	{"ship update", "-d --detach --restart", "omit it: an instance always runs in the background, and the swarm restarts it"},
	{"ship update", "-i --image", "an image is an argument, as in form ship nginx:1.27"},
	{"ship update new run", "-m", "did you mean --memory?"},
	{"ship build", "-t --tag -a --app", "did you mean --name?"},
	{"update", "--secret --secret-env", "to set a secret: form secret set INSTANCE KEY"},
	{"run", "-d --detach -p --publish --name -v --volume", hintShipImage},
	{"run", "-i -t --rm", "omit it: a task gets form's input and terminal, and its VM is always removed"},
	{"logs status ssh scale releases restart set", "-a --app", "name the instance as an argument, without a flag"},
	{"", "--kit", "did you mean --config?"},
	{"ls inspect status", "--format -o", "did you mean --json?"},
}

func addCommandGuesses(root *cobra.Command) {
	for _, g := range commandGuesses {
		tree.Suggest(commandAt(root, strings.Fields(g.after)), strings.Fields(g.words), g.hint)
	}
}

// hintForFlag returns the hint of flagGuesses for a flag with its dashes, or "".
func hintForFlag(cmd *cobra.Command, flag string) string {
	for _, g := range flagGuesses {
		if (g.after == "" || slices.Contains(strings.Fields(g.after), cmd.Name())) && slices.Contains(strings.Fields(g.words), flag) {
			return g.hint
		}
	}
	return ""
}
