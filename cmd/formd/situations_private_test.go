package main_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/lists"
)

// shipWithVariable ships an app without data and without secrets, which any node can start.
func shipWithVariable(replicas int) func(*form) error {
	return func(f *form) error {
		f.ephemeral = []string{"/"}
		settings := f.variable()
		settings.Replicas = replicas
		return f.shipProgram("app", ship.Request{Settings: settings})
	}
}

func (s *situation) requireVariable(n *node, want string) {
	env := n.vms.Ready()[0].Guest.Env
	s.require(slices.Contains(env, guestwire.EnvVar{Key: "MODE", Value: want}), "the guest on %s has %v, want MODE=%s", n.cfg.Name, env, want)
}

// listKeepers returns the nodes that say that they have the app's pack.
func (s *situation) listKeepers() []*node {
	return lists.Filter(s.nodes, func(n *node) bool {
		own, _ := n.state.View().Node(n.key)
		return slices.ContainsFunc(n.state.View().Instances(), func(spec appspec.Spec) bool { return slices.Contains(own.Holds, spec.Pack) })
	})
}

func (s *situation) awaitKeepers(n int) {
	s.must(retry(func() error {
		if got := len(s.listKeepers()); got != n {
			return fmt.Errorf("%d nodes have the pack, want %d", got, n)
		}
		return nil
	}))
}

func (s *situation) bury(dead *node) {
	s.must(dead.kill())
	s.nodes = slices.DeleteFunc(s.nodes, func(n *node) bool { return n == dead })
}

// Each host dies in turn, so the last one has the pack and the variable at third hand.
func (s *situation) healsWithoutOwner() {
	s.must(s.run(shipWithVariable(1)))
	s.must(s.owner.Close())
	for len(s.nodes) > 1 {
		s.awaitKeepers(2)
		holder, keepers := s.holder(), s.listKeepers()
		s.bury(holder)
		next := s.awaitAnotherHolder(holder)
		s.require(slices.Contains(keepers, next), "%s did not have the pack before it needed it", next.cfg.Name)
		s.requireVariable(next, "1")
	}
	last := s.nodes[0]
	s.must(errors.Join(last.kill(), s.start(last)))
	s.requireVariable(s.awaitAnotherHolder(nil), "1")
}

// The command has ended before most hosts start to fetch.
func (s *situation) twentyHostsFetchFromPeers() {
	s.must(s.run(func(f *form) error { f.noWait = true; return shipWithVariable(len(s.nodes))(f) }))
	s.must(retry(func() error {
		if ready := lists.Count(s.nodes, func(n *node) bool { return len(n.vms.Ready()) == 1 }); ready < len(s.nodes) {
			return fmt.Errorf("%d of %d hosts run the app", ready, len(s.nodes))
		}
		return nil
	}))
	for _, n := range s.nodes {
		s.requireVariable(n, "1")
	}
}

func (s *situation) limitedKeySetsVariable() {
	s.must(s.run(shipWithVariable(1)))
	s.must(s.allowDeploys(newWorld().after(command{kit: laptop, verb: "ship", app: s.app, n: 1})))
	s.must(s.runCommand(command{kit: ci, verb: "update", app: s.app, n: 7}, s.nodes[1]))
	s.requireVariable(s.holder(), "7")
	spec := s.nodes[0].state.View().Instances()[0]
	s.must(s.runCommand(command{kit: ci, verb: "update", app: s.app, n: 7}, s.nodes[2]))
	s.require(s.nodes[2].state.View().Instances()[0].Generation == spec.Generation, "the same value makes a release")
	limited, err := client.Dial(s.outside.alive, s.configOf(ci, s.nodes[0], s.outside))
	s.must(err)
	s.require(variables.Reveal(s.owner, spec).Env["MODE"] == "7" && variables.Reveal(limited, spec).Env["MODE"] != "7", "only the owner's key must open the value")
}

// No node has room for the app, so only its keeper has the variable.
func (s *situation) variableWaitsForHost() {
	err := s.run(func(f *form) error { f.memory = 20 << 30; return shipWithVariable(1)(f) })
	s.require(err != nil && s.holder() == nil, "a node without room runs the app")
	<-time.After(time.Hour)
	s.addBig()
	s.requireVariable(s.awaitAnotherHolder(nil), "1")
}

// The node keeps the pack, and loses the keys.
func (s *situation) ownerSendsLostVariables() {
	s.must(s.run(shipWithVariable(1)))
	first := s.nodes[0]
	s.must(errors.Join(first.kill(), os.RemoveAll(filepath.Join(first.cfg.Data, "variables")), s.start(first), s.awaitNodes()))
	second := s.add(func(*config.Config) {})
	s.awaitKeepers(2)
	s.must(s.run(func(*form) error { return nil })) // the laptop learns of the second node
	s.bury(first)
	s.await(func(f *form) error {
		if !strings.Contains(f.instance.Reason, "run form secret sync web") {
			return fmt.Errorf("the status is: %s", f.instance.Reason)
		}
		_, err := secrets.Sync(f.ctx, f.client, f.instance)
		return err
	})
	s.require(s.awaitAnotherHolder(first) == second, "the second node does not run the app")
	s.requireVariable(second, "1")
}

func (s *situation) backupFindsRenamedService() {
	s.app = shop
	s.must(s.run((*form).up))
	var file bytes.Buffer
	s.must(s.run(func(f *form) error {
		_, err := backups.Create(f.ctx, f.client, backups.Request{Instance: refOf(shop), To: &file})
		return err
	}))
	s.must(s.run(func(f *form) error { f.service = renamedService; return f.up() }))
	restoreAs := func(name string) error {
		return s.run(func(f *form) error {
			b, err := restore.OpenBackup(bytes.NewReader(file.Bytes()), "the backup", keyOf(laptop))
			if err == nil {
				_, err = restore.Run(f.ctx, f.client, b, restore.Target{Name: name})
			}
			return err
		})
	}
	s.must(requireRefusal(restoreAs(shop), "is now named "+renameService(shop)))
	const copyName = shop + "-copy"
	s.must(errors.Join(restoreAs(""), restoreAs(copyName)))
	s.must(s.run(func(f *form) error { f.service = "third"; return f.up() }))
	var got []string
	for _, spec := range s.nodes[0].state.View().Instances() {
		got = append(got, fmt.Sprint(spec.Name, " ", spec.Phase, " ", spec.Private && spec.Fence.Isolated))
	}
	slices.Sort(got)
	s.require(slices.Equal(got, []string{copyName + " running true", "shop-third running false"}), "after another rename, the instances are %q", got)
}
