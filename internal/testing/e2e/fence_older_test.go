//go:build e2e

package e2e

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/fence"
)

// submitAsDelegate gives a node a change that no form would sign for a deploy key. The owner must have one instance.
func (m *member) submitAsDelegate(key ed25519.PrivateKey, owner stmt.Key, ops map[string]any) error {
	t := m.f.t
	node, network := m.dial()
	raws, err := node.OwnerStatements(t.Context(), owner)
	must(t, err)
	for _, raw := range raws {
		root, err := stmt.Peek(raw, network)
		must(t, err)
		var body map[string]any
		if root.Kind != stmt.KindSpec || stmt.Unmarshal(root.Body, &body) != nil || body["delegates"] == nil {
			continue
		}
		change, err := stmt.SignBody(key, stmt.Statement{Kind: stmt.KindSpec, Network: network, Epoch: root.Epoch, Seq: 1, Deps: []stmt.ID{root.ID}},
			map[string]any{"dev": body["dev"], "ctr": body["ctr"], "act": make([]byte, 16), "root": root.ID, "own": owner, "ops": ops})
		must(t, err)
		_, err = node.Submit(t.Context(), [][]byte{change})
		return err
	}
	return fmt.Errorf("%s has no root with delegates", m.dir)
}

func TestE2EOlderVersionsEndNoFence(t *testing.T) {
	t.Parallel()
	released := programsOf(t, "0381f0be")
	f := newFleet(t, 1, "--vm-driver", "fake")
	today, me, olderForm := f.bin, f.as(f.nodes[0]), f.as(f.nodes[0])
	f.bin, olderForm.form = released, filepath.Join(released, "form")
	older := f.start("--vm-driver", "fake", "--join", f.ticket, "--accept", "any")
	f.bin = today
	me.setUp()
	app := t.TempDir()
	must(t, os.WriteFile(filepath.Join(app, "Formfile"), []byte("NAME box\nNOCOPY\nMEM 256\nDISK 1\nVOLUME /data\nENTRYPOINT [\"/bin/true\"]\n"), 0o644))
	pack := lastLine(me.must("pack", "build", app))
	me.must("ship", pack, "--on", "any", "--egress", "a.test", "--wait")
	listed, ci := fence.Fence{Egress: "a.test"}, testKey(91)

	f.step("a deploy key frees no guest on an older node", func(t *testing.T) {
		me.must("key", "device", "add", stmt.KeyOf(ci).String(), "--name", "ci", "--may", "deploy:box")
		owner := me.instance("box").Owner
		f.eventually(time.Minute, "the older node to accept the change", func() error {
			return older.submitAsDelegate(ci, owner, map[string]any{"fence": nil, "critical": nil, "label/" + fence.Label: nil, "label/" + fence.OlderLabel: nil, "replicas": 2})
		})
		f.eventually(time.Minute, "the older node to refuse the second replica", func() error {
			i := f.as(older).instance("box")
			if why := f.as(older).must("explain", "box"); i.Desired.Replicas != 2 || len(i.Replicas) != 1 || !strings.Contains(why, "is not known to this version") {
				return fmt.Errorf("%d of %d replicas: %s", len(i.Replicas), i.Desired.Replicas, why)
			}
			return nil
		})
		me.must("restart", "box", "--wait")
		if i := me.instance("box"); i.Spec.Fence != listed || i.Desired.Replicas != 1 || i.Spec.Partition != crdt.PartitionKeep {
			t.Errorf("on the newer node: %+v", i)
		}
	})
	f.step("an older form makes no open copy", func(t *testing.T) {
		file := filepath.Join(f.dir, "box.backup")
		olderForm.must("backup", "box", "-o", file)
		me.must("restore", file, "--name", "restored")
		olderForm.must("clone", "box", "cloned")
		for _, name := range []string{"restored", "cloned"} {
			if has := me.instance(name).Spec.Fence; !has.IsWithin(listed) {
				t.Errorf("%s has the fence %q", name, has)
			}
		}
	})
	f.step("an older node as the entry starts nothing", func(t *testing.T) {
		if _, talk, code := f.as(older).run("update", "box", "--egress", "none"); code != 1 || !strings.Contains(talk, "--peer") {
			t.Errorf("exit %d: %s", code, talk)
		}
		f.as(older).must("stop", "restored")
		f.as(older).must("key", "device", "rm", stmt.KeyOf(ci).String())
	})
	f.step("a deletion ends no fence", func(t *testing.T) {
		olderForm.must("rm", "box", "-y")
		f.eventually(time.Minute, "the event of the deletion", func() error {
			if events := me.must("events"); !strings.Contains(events, "deleted box") {
				return errors.New(events)
			}
			return nil
		})
		me.must("ship", pack, "--on", "any", "--wait")
		if has := me.instance("box").Spec.Fence; has != listed {
			t.Errorf("the next box has the fence %q", has)
		}
		me.must("rm", "box", "-y")
		f.eventually(time.Minute, "the older form's restore to be held", func() error {
			if _, talk, _ := olderForm.run("restore", "--deleted", "box", "--name", "held", "--on", "any"); !strings.Contains(talk, fence.OlderHold) {
				return errors.New(talk)
			}
			return nil
		})
	})
}
