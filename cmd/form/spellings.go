package main

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// A twin is a second path to a command. Help and hints use the shown one.
type twin struct {
	path, shown string // without "form"
	build       func(*app) *cobra.Command
}

// twins has the paths of earlier releases, which never end, and a few that other tools suggest.
var twins = []twin{
	{"backup", "backups create", newBackupsCreateCommand},
	{"build", "pack build", newPackBuildCommand},
	{"compose down", "down", newDownCommand},
	{"compose up", "up", newUpCommand},
	{"drain", "node drain", func(a *app) *cobra.Command { return newNodeDrainCommand(a, true) }},
	{"images", "pack ls", newPackLsCommand},
	{"manage backups", "backups", newBackupsCommand},
	{"manage delegate", "key delegate", newKeyDelegateCommand},
	{"manage delete", "rm", newRmCommand},
	{"manage disk", "disk", newDiskCommand},
	{"manage events", "events --raw", newManageEventsCommand},
	{"manage exec", "exec", newExecCommand},
	{"manage explain", "explain", newExplainCommand},
	{"manage get status", "status", newManageGetStatusCommand},
	{"manage get urls", "urls", newURLsCommand},
	{"manage history", "pack history", newPackHistoryCommand},
	{"manage inspect", "inspect", newInspectCommand},
	{"manage logs", "logs", newLogsCommand},
	{"manage ls", "ls", newLsCommand},
	{"manage move", "move", newMoveCommand},
	{"manage restart", "restart", newRestartCommand},
	{"manage rollback", "disk rollback", newDiskRollbackCommand},
	{"manage scale", "scale", newScaleCommand},
	{"manage start", "start", newStartCommand},
	{"manage stop", "stop", newStopCommand},
	{"manage takeover", "takeover", newTakeoverCommand},
	{"manage update", "update", newUpdateCommand},
	{"net invite", "member invite", newMemberInviteCommand},
	{"pack ship", "ship", newShipCommand},
	{"peers", "net peers", newNetPeersCommand},
	{"validate", "pack validate", newPackValidateCommand},
	{"volume ls", "disk ls", newDiskLsCommand},
}

// synonyms has further names for every command of a name.
var synonyms = map[string][]string{
	"ls": {"list"}, "list": {"ls"}, "rm": {"remove", "delete"}, "delete": {"rm"},
}

// aliases has further names for single commands, by path. A word belongs here only if the command does what the
// word means in other tools. Otherwise it belongs in guesses.
var aliases = map[string][]string{
	"base": {"bases"}, "checkpoint": {"checkpoints", "snapshot", "snapshots"}, "disk": {"disks"}, "domain": {"domains"},
	"inspect": {"info", "describe"}, "jobs": {"job"}, "key": {"keys"}, "logs": {"log"}, "ls": {"ps", "apps", "instances"}, "member": {"members"},
	"net": {"network"}, "node": {"nodes"}, "node status": {"inspect"}, "pack": {"packs"}, "restart": {"reboot"}, "rm": {"destroy"},
	"secret": {"secrets"}, "secret rm": {"unset"}, "ship": {"deploy"}, "site log": {"logs"}, "top": {"stats"},
	"releases": {"history"}, "ui": {"dashboard"}, "urls": {"url"}, "volume": {"volumes"},
}

// addSpellings adds the twins, synonyms and aliases to the tree of the shown commands.
func addSpellings(a *app, root *cobra.Command) {
	manage := newGroupCommand("manage", "inspect and change instances; each command also has a shorter form",
		newGroupCommand("get", "print one fact about an instance"))
	compose := newGroupCommand("compose", "run a compose project; the word compose is optional")
	volume := newGroupCommand("volume", "list volumes; form update --volume adds one")
	manage.Hidden, compose.Hidden, volume.Hidden = true, true, true
	root.AddCommand(manage, compose, volume)
	for _, t := range twins {
		words, c := strings.Fields(t.path), t.build(a)
		c.Use = words[len(words)-1] + strings.TrimPrefix(c.Use, c.Name())
		c.Short += " (form " + t.shown + ")"
		c.Hidden = !slices.Contains([]string{manage.Name(), compose.Name(), volume.Name()}, words[0]) && t.path != "pack ship"
		commandAt(root, words[:len(words)-1]).AddCommand(c)
	}
	for path, names := range aliases {
		c := commandAt(root, strings.Fields(path))
		c.Aliases = append(c.Aliases, names...)
	}
	for _, plural := range listingPlurals {
		listAsPlural(commandAt(root, []string{plural}), plural)
	}
	respellArgs(commandAt(root, []string{"ls"}), func(args []string) []string { // form apps list
		return slices.DeleteFunc(args, func(word string) bool { return word == "list" || word == "ls" })
	})
	respellArgs(commandAt(root, []string{"scale"}), func(args []string) []string { // web=3, as in Docker Compose
		if len(args) == 1 {
			return strings.SplitN(args[0], "=", 2)
		}
		return args
	})
	addSynonyms(root)
}

// respellArgs lets a command accept other spellings of its arguments. respell gets a copy.
func respellArgs(c *cobra.Command, respell func([]string) []string) {
	check, run := c.Args, c.RunE
	c.Args = func(cmd *cobra.Command, args []string) error { return check(cmd, respell(slices.Clone(args))) }
	c.RunE = func(cmd *cobra.Command, args []string) error { return run(cmd, respell(slices.Clone(args))) }
}

// listingPlurals are aliases of groups that, without a subcommand, mean its ls.
var listingPlurals = []string{"bases", "checkpoints", "disks", "domains", "members", "nodes", "packs", "secrets", "snapshots", "volumes"}

func listAsPlural(group *cobra.Command, plural string) {
	ls, usual := commandAt(group, []string{"ls"}), group.Args
	group.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 && cmd.CalledAs() == plural {
			return nil
		}
		return usual(cmd, args)
	}
	group.RunE = func(cmd *cobra.Command, _ []string) error {
		ls.SetContext(cmd.Context())
		return ls.RunE(ls, nil)
	}
}

func addSynonyms(parent *cobra.Command) {
	if parent.Use != parent.Name() { // it takes arguments: in form jobs list, the last word is an instance
		return
	}
	for _, c := range parent.Commands() {
		c.Aliases = append(c.Aliases, synonyms[c.Name()]...)
		addSynonyms(c)
	}
}

// commandAt returns the command at a path from one of form's tables, which must exist.
func commandAt(root *cobra.Command, path []string) *cobra.Command {
	c, rest, err := root.Find(path)
	if err != nil || len(rest) > 0 {
		panic("no command form " + strings.Join(path, " "))
	}
	return c
}

// respellBackup turns form backup ls, and the like, into form backups ls. An instance may be named ls,
// so it leaves a complete form backup INSTANCE -o FILE alone.
func respellBackup(args []string) []string {
	if !slices.Contains(args, "backup") {
		return args
	}
	root := newRootCommand(&app{}) // parsing changes a tree
	c, rest, err := root.Find(args)
	if err != nil || c.CommandPath() != "form backup" || c.ParseFlags(rest) == nil && c.Flags().NArg() == 1 && c.Flags().Changed("output") {
		return args
	}
	plural := append([]string{"backups"}, rest...)
	if sub, _, err := root.Find(plural); err != nil || sub.Parent() == root {
		return args
	}
	return plural
}
