package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/ownerstream"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

func TestAConfidentialReplicaIsTakenOverWhileItsOwnerIsAway(t *testing.T) {
	t.Parallel()
	procs, ctx := swarm(t, 3, "--tee", "simulated"), t.Context()
	world := custodytest.New(t, storerun.ConfidentialOn) // for the runtime of its base
	must, network := world.Must, procs[0].describe().Network.NetworkID()
	c := newClient(t, network)
	image := func(kind string) rootnode.Entry {
		path := filepath.Join(t.TempDir(), kind)
		must(os.WriteFile(path, bytes.Repeat([]byte(kind), 4096), 0o600))
		e, err := c.store.AddImage(ctx, path, kind, "raw")
		must(err)
		if !slices.Contains([]string{"kernel", "initrd", "firmware"}, kind) {
			e.Verity = make([]byte, 32)
		}
		return e
	}
	_, model, err := world.Roots(world.Spec().Pack).Pack(world.Spec().Pack)
	must(err)
	base, err := c.store.PutBase(ctx, rootnode.Base{
		Name: "test:1", Kernel: image("kernel"), Initrd: image("initrd"), Firmware: image("firmware"), Modules: image("modules"), Rootfs: image("rootfs"), Runtime: model.Runtime,
	}, c.owner)
	must(err)
	root := rootnode.Root{Name: "db", Base: base, Layers: []rootnode.Entry{image("layer")}}
	root.Run.Confidential, root.Run.Volumes = storerun.ConfidentialOn, []storerun.Volume{{Path: "/data", Bytes: 1 << 30}}
	pack, err := c.store.PutPack(ctx, root, c.owner)
	must(err)
	var hosts []stmt.Key
	nodes := map[stmt.Key]*api.Client{}
	for _, p := range procs {
		hosts, nodes[p.key] = append(hosts, p.key), c.to(p)
	}
	must(nodes[hosts[0]].FetchPack(ctx, pack.String(), api.FetchRequest{}, nil))
	slices.SortFunc(hosts, stmt.Key.Compare)
	id, raws, err := nodetest.NewAuthor(t, c.owner, network).Create(appspec.Spec{
		Name: "db", Replicas: 1, Operators: hosts, Voters: hosts, Replicate: appspec.ReplicateSync,
		Grant:  custody.NewGrant(time.Now().Unix(), true),
		Pack:   pack.String(),
		Labels: map[string]string{nodelabel.Confidential: nodelabel.ConfidentialRun},
	})
	must(err)
	_, err = nodes[hosts[0]].Submit(ctx, raws)
	must(err)

	var at stmt.Key
	await := func(what string, holds func(api.Instance, api.Replica) bool) {
		t.Helper()
		testwait.UntilNil(t, 2*time.Minute, what, func() error {
			i, err := nodes[hosts[0]].Instance(ctx, id)
			if found := slices.IndexFunc(i.Replicas, func(r api.Replica) bool { return holds(i, r) }); found >= 0 {
				at = i.Replicas[found].Node
				return nil
			}
			return errors.Join(err, errors.New(i.Reason))
		})
	}
	await("a request for the owner's help", func(_ api.Instance, r api.Replica) bool {
		return r.Reason == "waits for its key: run form secret sync db"
	})
	owner := custody.NewOwner(network, procs[0].describe().Network.Root, c.owner, nil)
	asked, err := nodes[at].KeyRequests(ctx, id)
	must(errors.Join(err, owner.Learn(asked.News)))
	answer, err := owner.Answer(asked.Requests[len(asked.Requests)-1]) // the replica's; all others get the key from guests
	must(errors.Join(err, nodes[at].AnswerKeys(ctx, id, []custody.Answer{answer})))
	await("three holders and two standbys", func(i api.Instance, r api.Replica) bool {
		keys, err := nodes[r.Node].KeyRequests(ctx, id)
		p, _ := i.ProtectionOf(0)
		return err == nil && r.Ready && slices.Equal(keys.Holders, hosts) && p.InStep == 2 && p.Automatic
	})

	onDisk := func(args ...string) string {
		t.Helper()
		s, err := c.node.Open(ctx, peer.ID(at.PeerID()), api.ProtoOwner)
		must(err)
		var reply api.StreamReply
		must(errors.Join(api.WriteHeader(s, api.OwnerRequest{Instance: id}), api.ReadHeader(s, &reply), reply.Err()))
		stream, err := ownerstream.Open(ctx, s, c.owner, instancekey.Derive(c.owner, id).Public(), ownerstream.Request{Exec: &guestwire.ExecRequest{Argv: append([]string{vmhost.FakeDiskCommand}, args...)}})
		must(err)
		var out bytes.Buffer
		exit, err := guestwire.RunExec(ctx, stream, guestwire.ExecIO{Stdout: &out, Stderr: io.Discard})
		return fmt.Sprintf("%s %d %v", &out, exit, err)
	}
	onDisk("write", "volumes", "0", "a row")
	if _, err := c.get(&proc{key: at}, id, 0, 80); err == nil || !strings.Contains(err.Error(), "is confidential") {
		t.Errorf("a plain stream to a port: %v", err)
	}
	evidence, err := procs[slices.IndexFunc(procs, func(p *proc) bool { return p.key == at })].local.Evidence(ctx, id)
	must(err)
	if len(evidence) != 1 || evidence[0].Evidence.Node != at || len(evidence[0].Roots) != 2 {
		t.Errorf("the evidence: %+v", evidence)
	}

	first := at
	procs[slices.IndexFunc(procs, func(p *proc) bool { return p.key == first })].kill()
	hosts = slices.DeleteFunc(hosts, func(k stmt.Key) bool { return k == first })
	await("a takeover", func(_ api.Instance, r api.Replica) bool { return r.Ready && r.Node != first })
	if got := onDisk("read", "volumes", "0", "5"); got != "a row 0 <nil>" {
		t.Errorf("after the takeover, the volumes have %q", got)
	}
}
