package guestconfig

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/testing/runtest"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// While volumes are being restored, no program of the pack runs that could initialise them.
func TestNothingRunsWhileVolumesAreAwaited(t *testing.T) {
	spec := &appspec.Spec{
		ID:   "id",
		Name: "db",
		Env:  map[string]string{guestwire.VolumesVariable: guestwire.VolumesAwaited, guestwire.VolumesCommand: "form restore 'my db'"},
	}
	root := &rootnode.Root{Run: rootnode.RunConfig{Entrypoint: []string{"postgres"}, Init: guestwire.InitSystemd}}
	g := guestConfig(spec, root, 0)
	if len(g.Entrypoint) > 0 || g.Init != guestwire.InitAgent || g.Hold == nil {
		t.Fatalf("entrypoint %v, init %s, hold %+v; want no entrypoint, the agent as init and a hold", g.Entrypoint, g.Init, g.Hold)
	}
	if want := (guestwire.Hold{Code: codes.AwaitsData, Reason: guestwire.ReasonRestoringVolumes + "; if that was interrupted, run it again: form restore 'my db'"}); *g.Hold != want {
		t.Errorf("the hold is %+v; want it to name the restore command", g.Hold)
	}
	delete(spec.Env, guestwire.VolumesVariable)
	if g := guestConfig(spec, root, 0); len(g.Entrypoint) == 0 || g.Init != guestwire.InitSystemd || g.Health != nil || g.Hold != nil {
		t.Errorf("afterwards: %+v", g)
	}
}

func TestNothingRunsWhileSecretsAreMissing(t *testing.T) {
	root := &rootnode.Root{Run: rootnode.RunConfig{Entrypoint: []string{"postgres"}, Init: guestwire.InitSystemd, Health: &rootnode.Health{Kind: "cmd", Command: []string{"check"}}}}
	for says, names := range map[string][]string{
		"set: DB, the variables from its compose file": {"DB", run.VariablesSecret(0), run.VariablesSecret(1)},
		"form start db": {appspec.UnknownSecrets},
	} {
		g := guestConfig(&appspec.Spec{Name: "db", HeldFor: names}, root, 0)
		if len(g.Entrypoint) > 0 || g.Health != nil || g.Init != guestwire.InitAgent || g.Hold == nil || g.Hold.Code != codes.Held || !strings.Contains(g.Hold.Reason, says) {
			t.Errorf("held for %v: the guest gets %+v with the hold %+v; want no program, and %q", names, g, g.Hold, says)
		} else if got := codes.FromText(g.Hold.Reason).Code; got != codes.Held {
			t.Errorf("the text alone implies the code %s", got)
		}
	}
}

// Every setting of a pack reaches the guest. A new field must be passed on, or be listed here with
// a reason.
func TestPackArrivesInTheGuest(t *testing.T) {
	spec := &appspec.Spec{ID: "id", Name: "shop", SSHKeys: []string{"ssh-ed25519 OWNER"}}
	convert := func(c rootnode.RunConfig) guestwire.Config {
		return guestConfig(spec, &rootnode.Root{Name: "web", Run: c}, 1)
	}
	all := rootnode.RunConfig{
		VCPU: 2, MemoryBytes: 1 << 30, DiskBytes: 9 << 30,
		Users: []rootnode.User{{
			Name: "alice", UID: 1000, PasswordHash: "$6$x", SSHAuthorizedKeys: []string{"ssh-ed25519 A"}, Groups: []string{"adm"}, Shell: "/bin/sh",
			Sudo: true, LockPassword: true, SSHPasswordAuth: true, DisableRoot: true, ExpirePassword: true,
		}},
		Env: []rootnode.EnvVar{{Scope: "user:alice", Key: "A", Value: "b"}}, Workdir: "/srv", Entrypoint: []string{"/srv/a"},
		Expose:  []rootnode.Port{{Port: 443, Proto: "tcp", Public: true, Sticky: true}},
		Health:  &rootnode.Health{Kind: "http", Port: 443, Path: "/up", Host: "shop", Interval: 1000, Timeout: 1000, Retries: 3},
		Restart: "never", Init: "agent", Partition: "fence", Replicas: 3, GPU: []rootnode.GPU{{Model: "H100", Count: 1}},
		Labels: []rootnode.EnvVar{{Key: "version", Value: "1.2"}, {Key: rootnode.ImagePortsLabel + "web", Value: "80 443"}}, User: "alice:adm", Volumes: []run.Volume{{Path: "/data", Bytes: 1 << 30}}, StopSignal: "SIGINT",
	}
	all.Fence = fence.Written{Egress: fence.None, Isolated: true, Lifetime: 60}
	all.Sleep = 600
	all.Replicate = run.Replication{Mode: run.ReplicateSync, Copies: 2}
	command := rootnode.RunConfig{Health: &rootnode.Health{Kind: "cmd", Command: []string{"true"}},
		Settings: run.Settings{
			Image: "web:1", StartPeriod: 5, Project: "shop", Aliases: []run.Alias{{Name: "pg", Instance: "shop-db"}},
			Hosts: []run.Host{{Name: "old", Address: "10.1.2.3"}}, Jobs: []run.Job{{Name: "a", Cron: "@daily", Zone: "UTC", Command: []string{"a"}, Timeout: 1}},
			Sysctls: []run.Sysctl{{Name: "vm.swappiness", Value: "1"}},
			Mounts:  []run.Mount{{Kind: run.MountCopy, Path: "/a", Source: "/b", ReadOnly: true, UID: 1, GID: 2, Mode: 0o400, Bytes: 3, Parts: 2, Flags: "noexec"}},
			Ulimits: []run.Ulimit{{Name: "nofile", Soft: 1, Hard: 2}}, Groups: []string{"adm"}, Ephemeral: []string{"/cache"},
			StopHooks: []run.Hook{{Command: []string{"save"}, Env: []string{"A=b"}, User: "root", Workdir: "/w"}},
			Data: run.Data{
				Seeds: []run.Seed{{
					Volume: "/v", Sub: "s", Name: "./n", Target: "/t", File: true, Missing: true, Source: "/s",
					Secrets: []run.SecretFile{{Path: "p", Source: "s", Parts: 2}}, Carry: []run.Carry{{From: "/f", Edited: []string{"e"}, Compared: true}},
				}},
				Views: []run.View{{Volume: "/v", Sub: "s", Path: "/p", File: true, ReadOnly: true}}, Hidden: []string{"/v"}, NoCopy: []string{"/p"},
			},
		}}
	runtest.FillScalars(&command.Settings)
	runtest.CheckCarried(t, runtest.Exceptions{
		"VCPU":            "the owner's spec has the size",
		"MemoryBytes":     "the owner's spec has the size",
		"BorrowedBytes":   "the owner's spec has the size",
		"DiskBytes":       "the owner's spec has the size",
		"GPU":             "the owner's spec has it, and no machine gets one yet",
		"Partition":       "it is the swarm's: the guest does not see a split",
		"Replicas":        "it is the owner's, when the pack is shipped",
		"Services":        "TestServicesArriveInTheGuest covers them",
		"Labels.Scope":    "a label has none",
		"Expose.Sticky":   "it is for ingress nodes, which have it from the owner's spec",
		"Expose.ServedAs": "it is for ingress nodes, which have it from the owner's spec",
	}, func(c rootnode.RunConfig) any { return convert(c) }, all, command)
	runtest.CheckComplete(t, runtest.Exceptions{
		"Services":         "TestServicesArriveInTheGuest covers them",
		"SyncsOften":       "the shim adds it for a VM with copies or borrowed memory",
		"Member":           "the VM's agent adds it",
		"Hold":             "it comes from the owner's spec",
		"Task":             "Of adds it from the owner's spec",
		"RefusesConflicts": "Of adds it from the owner's spec",
		"SSHHostKeySeed":   "sync adds it: it is the slot's, and in no pack",
		"Mesh":             "sync adds it: it is the node's and the owner's, and in no pack",
	}, convert(all), convert(command))
}

func TestGuestRefusesConflictsOnlyIfItsReleaseCanBeUndone(t *testing.T) {
	for name, c := range map[string]struct {
		change  func(*appspec.Spec)
		refuses bool
	}{
		"with a fallback":         {func(*appspec.Spec) {}, true},
		"without one":             {func(s *appspec.Spec) { s.Fallback = appspec.Fallback{} }, false},
		"the data may win":        {func(s *appspec.Spec) { s.Fallback.AllowsConflicts = true }, false},
		"the slot is restored":    {func(s *appspec.Spec) { s.Restores = map[int]appspec.Restore{0: {ID: "r"}} }, false},
		"another one is restored": {func(s *appspec.Spec) { s.Restores = map[int]appspec.Restore{1: {ID: "r"}} }, true},
	} {
		spec := &appspec.Spec{Generation: 2}
		spec.Fallback = appspec.Fallback{From: 2, For: spec.ReleaseID()}
		c.change(spec)
		if got := Of(spec, &rootnode.Root{}, 0).RefusesConflicts; got != c.refuses {
			t.Errorf("%s: RefusesConflicts is %v", name, got)
		}
	}
}

func TestLongRestoreCommandLeavesTheReasonWhole(t *testing.T) {
	for command, shown := range map[string]bool{"form restore f": true, "form restore " + strings.Repeat("folder/", 30): false} {
		spec := &appspec.Spec{Env: map[string]string{guestwire.VolumesVariable: guestwire.VolumesAwaited, guestwire.VolumesCommand: command}}
		if reason := guestConfig(spec, &rootnode.Root{}, 0).Hold.Reason; len(reason) > guestwire.MaxReason/2 || strings.HasSuffix(reason, command) != shown {
			t.Errorf("the reason is too long, or wrongly shows or omits the command: %q", reason)
		}
	}
}
