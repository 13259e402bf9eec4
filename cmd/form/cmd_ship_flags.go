package main

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/idle"
)

type shipOptions struct {
	request ship.Request // has the flags that need no parsing
	build   packer.Request
	wait    waitFlag
	hold    time.Duration
	sshKeys []string
	env     []string
	labels  []string
	domains []string
	region  string
	voters  string
	secrets secretFlags

	update         bool // form update: the instance exists and keeps its name
	recreates      bool // with empty disks
	sealsVariables bool
	given          func(string) bool // whether a flag was given
}

func (o *shipOptions) addFlags(f *pflag.FlagSet) {
	r := &o.request
	addBuildFlags(f, &o.build)
	o.addReleaseFlags(f)
	o.addPolicyFlags(f)
	if !o.update {
		f.StringVar(&r.Name, "name", "", "name of the instance (default: the pack's)")
		o.secrets.addFlags(f)
	} else {
		f.BoolVar(&r.LeaveNow, "leave-now", false, "with --on: drop the former hosts at once, and give up the data that only they have")
	}
	addSeparateDataFlag(f, &r.SeparateData)
	f.BoolVar(&r.KeepDisk, "keep-disk", false,
		"if the pack changes a file in which the app has stored data, or code that a volume hides, keep the app's version instead of refusing")
	f.BoolVar(&r.NewDisk, "new-disk", false, "start with empty disks; the current ones can be restored for a week, with their pack")
	addDropCommitsFlag(f, &r.DropCommits)
	f.BoolVar(&r.Reset, "reset", false, "drop --memory, --volume, --target and similar flags of earlier ships, which an update otherwise keeps")
	addGrantFlags(f, &r.Grant)
	f.BoolVar(&r.NoRollback, "no-rollback", false, "keep a release that does not become ready, for debugging, instead of returning to the previous one")
	f.DurationVar(&r.ReadyWithin, "ready-within", 0,
		"undo a release that is not ready after this time (default: 3m, or more if its last start or its health check needs it)")
	o.wait.addDefaultFlags(f)
	f.DurationVar(&o.hold, "hold", await.DefaultHold, "how long to wait for enough peers to store the pack, and for confidential guests to get their key")
	f.StringArrayVar(&o.domains, "domain", nil, "own DNS name that leads to the app, as HOST[/PATH] with the options of DOMAIN; later ships keep it (repeatable)")
}

// addReleaseFlags adds the settings that the spec has outside the pack, and whose change restarts the replicas.
func (o *shipOptions) addReleaseFlags(f *pflag.FlagSet) {
	r := &o.request
	f.StringArrayVarP(&o.env, "env", "e", nil, "variable for the entrypoint: K=V to set it, K- to remove it; only you and its hosts can read it (repeatable)")
	f.StringArrayVar(&o.sshKeys, "ssh-key", nil,
		"SSH public key, or file of keys, that may log in besides the kit's; replaces those of earlier ships and other kits, and none only removes them (repeatable)")
	(*replicateFlag)(&r.Replicate).addFlag(f, " (default: as before, or the Formfile's, else sync for one replica or with a VOLUME)")
}

// addPolicyFlags adds the settings that hold for all releases.
func (o *shipOptions) addPolicyFlags(f *pflag.FlagSet) {
	r := &o.request
	(*hostsFlag)(&r.On).addFlag(f, " (default: as before, or the kit's)")
	f.IntVar(&r.Replicas, "replicas", 0, "how many replicas to run (default: the Formfile's, else 1, or 2 with --ephemeral)")
	f.StringVar(&o.region, "region", "", "run only on nodes in this region (empty: any region)")
	f.StringVar(&o.voters, "voters", "auto",
		"voters for PARTITION stop-minority or fence: an odd number of nodes separated by commas, a count, or auto, which picks 3")
	f.StringArrayVar(&o.labels, "label", nil, "label that a node must have: K=V to require it, K- to remove the requirement (repeatable)")
	addFenceFlags(f, &r.Fence)
	addReachFlags(f, &r.Reach)
	addSleepFlag(f, &r.Settings)
}

// hasGivenAny reports whether the command line has one of the flags that add adds.
func (o *shipOptions) hasGivenAny(add func(*shipOptions, *pflag.FlagSet)) (isGiven bool) {
	var group pflag.FlagSet
	add(new(shipOptions), &group)
	group.VisitAll(func(f *pflag.Flag) { isGiven = isGiven || o.given(f.Name) })
	return isGiven
}

func addSeparateDataFlag(f *pflag.FlagSet, separates *bool) {
	f.BoolVar(separates, "separate-data", false, "add replicas although the only one has data; each new one starts empty, and keeps its own data")
}

func addDropCommitsFlag(f *pflag.FlagSet, drops *bool) {
	f.BoolVar(drops, "drop-commits", false, "discard what form commit has added to the pack, instead of keeping it or refusing")
}

func addSleepFlag(f *pflag.FlagSet, s *ship.Settings) {
	f.Func("sleep", "let a replica sleep after this `time` without work, such as 10m, until it is asked; or off", func(value string) error {
		s.Sleep = new(idle.Seconds)
		return s.Sleep.Set(value)
	})
}

func addReachFlags(f *pflag.FlagSet, r *ship.Reach) {
	f.BoolFunc("private", "keep the public ports closed, until --private=false (default: as before; true for a clone)", func(value string) error {
		isPrivate, err := strconv.ParseBool(value)
		r.Private = &isPrivate
		if err != nil {
			return errors.New("use true or false")
		}
		return nil
	})
	f.Func("network", "`list` of networks on which your other instances reach this one: names, default, project, project:NAME; or none (default: as before, or default)",
		func(value string) error {
			r.Networks = append(r.Networks, strings.Split(value, ",")...)
			return nil
		})
}

func addFenceFlags(f *pflag.FlagSet, c *fence.Change) {
	set := func(name string) func(string) error { return func(value string) error { return c.Set(name, value) } }
	f.Func("egress", "`list` of all that the guest may connect to, as NAME,*.NAME,CIDR; or none, or any (default: as before, or the Formfile's)", set("egress"))
	f.BoolFunc("isolated", "keep the guest off the mesh, and so from your other apps, until --isolated=false", set("isolated"))
	f.Func("lifetime", "stop the instance after this `time` from now, such as 90m or 7d, and keep its disks; off ends the limit", set("lifetime"))
}

// shipFlagGroups divides the flags of ship and update.
var shipFlagGroups = []struct{ title, flags string }{
	{"Everyday flags", "name replicas memory cpus env public domain volume no-wait help"},
	{"Command and access", "command entrypoint expose ssh-key"},
	{"Secrets", "secret secret-env env-file site-password seal-variables"},
	{"Build", "file target build-arg build-secret no-cache pull platform verbose"},
	{"Data", "disk ephemeral keep-disk new-disk drop-commits recreate replicate separate-data"},
	{"Placement", "on leave-now region label voters sleep"},
	{"Fence", "egress isolated lifetime network private"},
	{"Rollout", "wait ready-within no-rollback reset hold"},
	{"Confidential instances", "confidential chip min-firmware plain-peer allow-simulated"},
}

// printShipUsage is cobra's usage with the flags in shipFlagGroups.
func printShipUsage(c *cobra.Command) error {
	text := "Usage:\n  " + c.UseLine() + "\n\nExamples:\n" + c.Example + "\n"
	for _, g := range shipFlagGroups {
		var set pflag.FlagSet // keeps the order
		for name := range strings.FieldsSeq(g.flags) {
			if f := c.Flags().Lookup(name); f != nil {
				set.AddFlag(f)
			}
		}
		if set.HasFlags() {
			text += "\n" + g.title + ":\n" + set.FlagUsages()
		}
	}
	_, err := fmt.Fprint(c.OutOrStderr(), text, "\nGlobal Flags:\n", c.InheritedFlags().FlagUsages())
	return err
}
