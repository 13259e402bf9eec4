package main

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ipfs/go-cid"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/logs"
	"github.com/formthefog/formation/cmd/internal/owner/app/readers"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	route "github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/data/move"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

var withCopies = storerun.Replication{Mode: storerun.ReplicateSync}

func hostsOf(procs ...*proc) (hosts verbs.Hosts) {
	for _, p := range procs {
		hosts = append(hosts, p.key.String())
	}
	return hosts
}

// newMember returns the rig of another owner, who has a ticket and connects to entry.
func (r *dataRig) newMember(entry *proc) *dataRig {
	m := &dataRig{t: r.t, ctx: r.ctx, procs: r.procs, key: nodetest.NewKey(r.t)}
	m.cfg = verbs.Config{
		Route: route.Route{Peers: entry.addrs, Ticket: new(nodetest.ParseTicket(r.t, r.procs[0].ticket()))}, Store: &verbs.Store{Dir: r.t.TempDir()},
		Key: func() (ed25519.PrivateKey, error) { return m.key, nil },
	}
	m.pack = m.packWith("/data")
	m.dial()
	return m
}

func (r *dataRig) waitFor(name, what string, holds func(api.Instance) bool) (i api.Instance) {
	r.t.Helper()
	testwait.UntilNil(r.t, 3*time.Minute, what, func() error {
		if i = r.instance(name); !holds(i) {
			return fmt.Errorf("%s (%s): %+v, %+v", i.Status, i.Reason, i.Replicas, i.Protection)
		}
		return nil
	})
	return i
}

// changeHosts fails if the change does not end in time.
func (r *dataRig) changeHosts(name string, on *proc, copies storerun.Replication) error {
	ctx, cancel := context.WithTimeout(r.ctx, 100*time.Second)
	defer cancel()
	err := ship.Update(ctx, r.c, r.instance(name), ship.Settings{On: hostsOf(on), Replicate: copies, KeepSSHKeys: true})
	if err != nil {
		return fmt.Errorf("%w: %+v", err, r.instance(name))
	}
	return nil
}

func isReadyOn(p *proc) func(api.Instance) bool {
	return func(i api.Instance) bool {
		return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Ready && r.Node == p.key })
	}
}

// filesOf lists the files below some folders of a node's data.
func filesOf(p *proc, folders ...string) (paths []string) {
	for _, folder := range folders {
		_ = filepath.WalkDir(filepath.Join(p.dir, "data", folder), func(path string, d os.DirEntry, err error) error { // the folder may be missing
			if err == nil && !d.IsDir() {
				paths = append(paths, path)
			}
			return nil
		})
	}
	return paths
}

// The owner's own connection goes through the node that claims 4 TiB.
func TestStrangersGetNoSlotCopySecretOrLayer(t *testing.T) {
	r := newDataRig(t)
	hosts := slices.Clone(r.procs)
	joinStrangers := func(n int) (strangers []*proc) {
		for range n {
			strangers = append(strangers, newProc(t, "--join", hosts[0].ticket(), "--memory", "4T", "--cpus", "2048", "--rebalance-after", "1s").start())
		}
		r.procs = append(r.procs, strangers...)
		return strangers
	}
	strangers := joinStrangers(3)
	for _, p := range r.procs[:3] {
		p.waitForNodes(5*time.Minute, len(r.procs))
	}
	owner := r.newMember(strangers[0])
	_, err := admin.Vouch(r.ctx, owner.c, admin.VouchRequest{Node: hosts[1].key.String()})
	r.must(err)
	ship := func(pack cid.Cid, on verbs.Hosts) {
		done, err := ship.Run(r.ctx, owner.c, ship.Request{Pack: pack, Name: "db", Secrets: []edit.Secret{password}, On: on, Replicate: withCopies})
		r.must(err)
		r.must(await.Ready(r.ctx, owner.c, done.ID, await.Release{Pack: done.Plan.Pack.String()}))
	}
	ship(owner.pack, append(hostsOf(hosts[0]), verbs.OwnHosts))
	second := owner.packWith("/data", "--second")
	ship(second, nil)
	i := owner.waitFor("db", "a standby", func(i api.Instance) bool { return len(i.Protection) == 1 && i.Protection[0].InStep == 1 })

	thief := r.newMember(hosts[0])
	for _, pack := range []cid.Cid{owner.pack, second} {
		if err := strangers[0].local.FetchPack(r.ctx, pack.String(), api.FetchRequest{From: hostsOf(hosts...)}, nil); api.ExitCode(err) != api.ExitUnreachable {
			t.Errorf("a stranger's node fetches the pack: %v", err)
		}
		if err := thief.c.WithStore(r.ctx, func(s *store.Store) error { return thief.c.FetchPack(r.ctx, s, pack) }); err == nil {
			t.Error("another owner fetches the pack")
		}
	}
	author, err := thief.c.LoadAuthor(r.ctx)
	r.must(err)
	_, raws, err := author.Create(appspec.Spec{
		Name: "stolen", Replicas: 2, Operators: []stmt.Key{hosts[0].key, strangers[0].key},
		Pack: second.String(),
	})
	r.must(err)
	_, err = thief.c.API().Submit(r.ctx, raws)
	r.must(err)
	thief.waitFor("stolen", "the host to refuse the pack", func(i api.Instance) bool {
		return slices.ContainsFunc(thief.c.WithDetails(r.ctx, i).Replicas, func(r api.Replica) bool { return strings.Contains(r.Reason, "private to another owner") })
	})
	owner.cfg.Store = &verbs.Store{Dir: t.TempDir()} // its other laptop
	owner.dial()
	r.must(owner.c.WithStore(r.ctx, func(s *store.Store) error { return owner.c.FetchPack(r.ctx, s, owner.pack) }))

	audience, err := readers.FindAudience(r.ctx, owner.c, i)
	r.must(err)
	if nodes := slices.DeleteFunc(audience.Readers, func(r readers.Reader) bool { return r.Kind != readers.ReaderNode }); len(nodes) != len(hosts) {
		t.Errorf("the nodes that can read it are %+v", nodes)
	}
	haveNothing := func(strangers []*proc) {
		for _, p := range strangers {
			packs, err := p.local.Packs(r.ctx)
			r.must(err)
			if files := filesOf(p, "vms", "secrets", "copies", "store/images"); len(packs) > 0 || slices.ContainsFunc(files, func(f string) bool { return strings.Contains(f, i.ID) }) {
				t.Errorf("a stranger has %v and %v", packs, files)
			}
		}
	}
	haveNothing(strangers)
	// Two cores cannot run a hundred daemons at once, so they come in tens. Each ten sees a release.
	for wave := 0; wave < 10 && testtier.Many(); wave++ {
		more := joinStrangers(10)
		pack := owner.packWith("/data", fmt.Sprint("--wave-", wave))
		ship(pack, nil)
		for _, p := range more {
			testwait.Until(t, time.Minute, "a stranger to see the release", func() bool {
				seen, err := p.local.Instance(r.ctx, i.ID)
				return err == nil && seen.Pack == pack.String()
			})
		}
		haveNothing(more)
		for _, p := range more {
			p.kill()
		}
	}
	if !slices.ContainsFunc(filesOf(r.procOf(i.Protection[0].Copies[0].Node), "vms"), func(f string) bool { return strings.Contains(f, i.ID) }) {
		t.Error("the search for files does not even find the standby's")
	}
	secrets, err := secrets.List(r.ctx, owner.c, i)
	r.must(err)
	if slices.ContainsFunc(secrets[0].Nodes, func(k stmt.Key) bool { return k != hosts[0].key && k != hosts[1].key }) {
		t.Errorf("the secret is encrypted to %v", secrets[0].Nodes)
	}
	t.Logf("%d strangers have no slot, copy, secret or layer", len(r.procs)-len(hosts))
}

func TestDataFollowsAChangeOfHostsAndRestoresKeepThem(t *testing.T) {
	r := newDataRig(t)
	from, to := r.procs[0], r.procs[1]
	r.shipWithRows(ship.Settings{On: hostsOf(from)}, password)
	if err := r.changeHosts("db", to, storerun.Replication{}); err == nil || !strings.Contains(err.Error(), "exists only on") {
		t.Fatalf("a change that would leave the volumes behind: %v", err)
	}
	r.must(r.changeHosts("db", to, withCopies))
	if i := r.waitFor("db", "the new host", isReadyOn(to)); len(i.Spec.Leaving) > 0 || len(i.Replicas) != 1 {
		t.Errorf("after the change: %+v", i)
	}
	r.hasRows("db", 5)
	for _, on := range []*proc{from, to} {
		r.must(lifecycle.Stop(r.ctx, r.c, r.instance("db")))
		r.must(r.changeHosts("db", on, withCopies))
		r.must(lifecycle.Start(r.ctx, r.c, r.instance("db")))
		r.waitFor("db", "the host of the stopped instance", isReadyOn(on))
		r.hasRows("db", 5)
	}

	_, err := r.restore(r.ctx, r.backUp(false), restore.Target{Name: "copy"})
	r.must(err)
	r.remove("db")
	if _, err := restore.Deleted(r.ctx, r.c, verbs.Ref{Name: "db", Slot: -1}, restore.Target{On: hostsOf(from)}); err == nil || !strings.Contains(err.Error(), "not one of the hosts") {
		t.Fatalf("a restore on a host without the volumes: %v", err)
	}
	_, err = restore.Deleted(r.ctx, r.c, verbs.Ref{Name: "db", Slot: -1}, restore.Target{On: hostsOf(to), Secrets: []edit.Secret{password}})
	r.must(err)
	for _, name := range []string{"copy", "db"} {
		r.hasRows(name, 5)
		if !slices.Equal(r.instance(name).Spec.Operators, []stmt.Key{to.key}) {
			t.Errorf("%s has the hosts %v", name, r.instance(name).Spec.Operators)
		}
	}
}

func TestAWithdrawnVouchStopsTheReplicaAndKeepsItsVolumes(t *testing.T) {
	r := newDataRig(t)
	vouch := func(p *proc, undo bool) {
		_, err := admin.Vouch(r.ctx, r.c, admin.VouchRequest{Node: p.key.String(), Undo: undo})
		r.must(err)
	}
	vouch(r.procs[1], false)
	r.shipWithRows(ship.Settings{On: verbs.Hosts{verbs.OwnHosts}})
	vouch(r.procs[0], false)
	vouch(r.procs[1], true)
	r.waitFor("db", "the instance to wait", func(i api.Instance) bool { return strings.Contains(i.Reason, "has lost its vouch") })
	testwait.Until(t, time.Minute, "the VM to stop", func() bool {
		own, err := r.procs[1].local.Status(r.ctx)
		return err == nil && own.Replicas["running"] == 0
	})
	vouch(r.procs[1], false)
	r.waitFor("db", "the former host", isReadyOn(r.procs[1]))
	// That claim may be from before the stop.
	testwait.Until(t, time.Minute, "the VM to run with its rows", func() bool { return r.wantRows("db", 5) == 1 })
}

func TestAStandbyTakesOverFromAHolderThatHasLostItsVouch(t *testing.T) {
	r := newDataRig(t)
	for _, p := range r.procs {
		_, err := admin.Vouch(r.ctx, r.c, admin.VouchRequest{Node: p.key.String()})
		r.must(err)
	}
	r.shipWithRows(ship.Settings{On: verbs.Hosts{verbs.OwnHosts}, Replicate: withCopies})
	i := r.waitFor("db", "a standby", func(i api.Instance) bool { return len(i.Protection) == 1 && i.Protection[0].InStep == 1 })
	moved, err := move.Run(r.ctx, r.c, move.Request{Instance: i, Replica: verbs.Ref{Slot: -1}, Wait: true})
	r.must(err)
	i = r.waitFor("db", "a standby after the move", func(i api.Instance) bool {
		return len(i.Protection) == 1 && i.Protection[0].Holder == moved.To && i.Protection[0].InStep == 1
	})
	_, err = admin.Vouch(r.ctx, r.c, admin.VouchRequest{Node: i.Protection[0].Holder.String(), Undo: true})
	r.must(err)
	standby := r.procOf(i.Protection[0].Copies[0].Node)
	r.waitFor("db", "the takeover", isReadyOn(standby))
	r.hasRows("db", 5)
	testwait.Until(t, time.Minute, "the event", func() (found bool) {
		r.must(standby.local.History(r.ctx, api.HistoryOptions{Instance: i.ID}, func(e history.PastEvent) error {
			found = found || e.Kind == "vouch-withdrawn"
			return nil
		}))
		return found
	})
}

func TestRefuseEndsOneReplicaAndItsSiteAndLeavesTheData(t *testing.T) {
	r := newDataRig(t)
	web := fmt.Sprintf("127.0.0.1:%d", freePublicPort(t))
	host := newProc(t, "--join", r.procs[0].ticket(), "--contact", "abuse@example.org", "--ingress", "--ingress-http", web, "--ingress-https", "off", "--ingress-domain", "example.org").start()
	r.procs = append(r.procs, host)
	r.procs[0].waitForNodes(time.Minute, 3)
	r.exposePack()
	r.shipWithRows(ship.Settings{On: hostsOf(host)}, password)
	_, err := ship.Run(r.ctx, r.c, ship.Request{Pack: r.pack, Name: "blog", On: hostsOf(host)})
	r.must(err)
	waitForSite := func(name string, status int) {
		t.Helper()
		testwait.UntilNil(t, time.Minute, name, func() error { return checkSite(r.ctx, web, name+".example.org", status) })
	}
	waitForSite("db", http.StatusOK)
	waitForSite("blog", http.StatusOK)
	blog := r.waitFor("blog", "the neighbour", isReadyOn(host))

	operator, err := verbs.Dial(r.ctx, verbs.Config{Route: route.Route{Socket: host.socket()}, Keyless: true})
	r.must(err)
	defer operator.Close()
	began := time.Now()
	done, err := admin.Refuse(r.ctx, operator, "db", "it serves malware", false)
	r.must(err)
	waitForSite("db", http.StatusNotFound)
	if took := time.Since(began); took > 5*time.Second || !slices.Equal(done.Stopped, []string{"db/0"}) {
		t.Errorf("after %s, %v have stopped", took, done.Stopped)
	} else {
		t.Logf("the replica and its site have ended after %s", took.Round(time.Millisecond))
	}
	r.must(checkSite(r.ctx, web, "blog.example.org", http.StatusOK))
	r.waitForCode("db", codes.Refused)
	if i := r.instance("db"); !strings.Contains(i.Reason, "it serves malware") || len(i.Public) > 0 {
		t.Errorf("the owner reads %q, with the URLs %v", i.Reason, i.Public)
	}
	if n, err := r.c.FindNode(r.ctx, host.key.String()); err != nil || n.Contact != "abuse@example.org" {
		t.Errorf("the contact is %q (%v)", n.Contact, err)
	}

	_, err = r.restore(r.ctx, r.backUp(false), restore.Target{Name: "copy", On: hostsOf(r.procs[1])})
	r.must(err)
	r.hasRows("copy", 5)
	r.must(r.changeHosts("db", r.procs[0], withCopies))
	r.waitFor("db", "the new host", isReadyOn(r.procs[0]))
	r.hasRows("db", 5)
	if now := r.instance("blog"); !now.Replicas[0].Ready || !now.Replicas[0].StartedAt.Equal(*blog.Replicas[0].StartedAt) {
		t.Errorf("the neighbour was %+v, and is %+v", blog.Replicas, now.Replicas)
	}
	waitForSite("db", http.StatusNotFound)
	_, err = admin.Refuse(r.ctx, operator, "db", "", true)
	r.must(err)
	waitForSite("db", http.StatusOK)
}

func checkSite(ctx context.Context, ingress, name string, status int) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+ingress, nil)
	if err != nil {
		return err
	}
	req.Host = name
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if body, err := io.ReadAll(res.Body); err != nil || res.StatusCode != status {
		return fmt.Errorf("%s: %s (%v)", res.Status, body, err)
	}
	return nil
}

// A job builds the owner's files with its own key and an empty cache, which gives another CID.
func TestALimitedKeyShipsTheSameFilesAndCannotWidenTheHosts(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{On: hostsOf(r.procs[1])})
	job := r.newMember(r.procs[0])
	r.must(admin.SetDevice(r.ctx, r.c, crdt.Device{Key: stmt.KeyOf(job.key), May: "deploy:db"}))
	job.cfg.ActsFor = stmt.KeyOf(r.key)
	job.dial()

	request := ship.Request{Pack: job.pack, Name: "db", Env: verbs.Edits{Set: map[string]string{"A": "1"}}}
	shipped, err := ship.Run(r.ctx, job.c, request)
	r.must(err)
	if job.pack == r.pack || shipped.Plan.Pack != r.pack || r.variablesOf("db")["A"] != "1" {
		t.Errorf("the job built %s, and shipped %s over %s: %+v", job.pack, shipped.Plan.Pack, r.pack, r.instance("db").Spec)
	}
	request.Labels.Drop = []string{appspec.HostsLabel}
	if _, err := ship.Run(r.ctx, job.c, request); verbs.ExitCode(err) != api.ExitUsage {
		t.Errorf("it drops the label of the hosts: %v", err)
	}
}

func TestTheOwnerStillReachesWhatAFormerHostKeeps(t *testing.T) {
	r := newDataRig(t)
	former := r.procs[1]
	r.shipWithRows(ship.Settings{On: hostsOf(former)})
	i := r.instance("db")
	r.must(checkpoints.Create(r.ctx, r.c, i, i.Replicas, "monday", true))
	r.must(ship.Update(r.ctx, r.c, i, ship.Settings{On: hostsOf(r.procs[0]), LeaveNow: true, KeepSSHKeys: true}))
	i = r.waitFor("db", "the new host", isReadyOn(r.procs[0]))

	hasStart := func(nodes ...string) (found bool) {
		r.must(logs.Events(r.ctx, r.c, logs.EventsRequest{Instance: "db", Nodes: nodes}, func(e history.PastEvent) error {
			found = found || e.Kind == "vm-started" && e.Node == former.key
			return nil
		}))
		return found
	}
	if hasStart() || !hasStart(former.key.String()) {
		t.Error("the former host's events should appear exactly when the owner asks that node")
	}

	hasCheckpoint := func() bool {
		survey, err := r.c.SurveyDisks(r.ctx, i, true, time.Minute)
		r.must(err)
		return slices.ContainsFunc(survey.Disks, func(d verbs.NodeDisk) bool { return d.Name == "monday" })
	}
	if !hasCheckpoint() {
		t.Fatal("the former host has lost the checkpoint")
	}
	r.must(checkpoints.Delete(r.ctx, r.c, i, i.Replicas, "monday"))
	if hasCheckpoint() {
		t.Error("the deleted checkpoint is still there")
	}
}

func TestFollowingALogEndsWhenItsKeyIsRemoved(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{})
	job := r.newMember(r.procs[0])
	r.must(admin.SetDevice(r.ctx, r.c, crdt.Device{Key: stmt.KeyOf(job.key), May: "read"}))
	job.cfg.ActsFor = stmt.KeyOf(r.key)
	job.dial()
	id, ended := job.instance("db").ID, make(chan error, 1)
	ctx, cancel := context.WithTimeout(r.ctx, 2*time.Minute)
	defer cancel()
	go func() { ended <- logs.Follow(ctx, job.c, id, 0, 1, func(api.LogLine) error { return nil }) }()
	_, err := admin.RemoveDevice(r.ctx, r.c, stmt.KeyOf(job.key))
	r.must(err)
	if err := <-ended; verbs.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("it ends with %v", err)
	}
}

func TestCheckpointsAndBackupsStayWithinAnOwnersShare(t *testing.T) {
	r := newDataRig(t)
	host := newProc(t, "--join", r.procs[0].ticket(), "--max-per-owner", "disk=3G").start()
	r.procs = append(r.procs, host)
	r.procs[0].waitForNodes(time.Minute, 3)
	r.shipWithRows(ship.Settings{On: hostsOf(host)})
	i := r.instance("db")
	if _, err := backups.SetSchedule(r.ctx, r.c, i, backups.ScheduleRequest{Place: place.Address{To: "nightly"}}); err == nil || !strings.Contains(err.Error(), "no backups of strangers") {
		t.Errorf("backups in the node's own folder: %v", err)
	}
	checkpoint := func(name string) error { return checkpoints.Create(r.ctx, r.c, i, i.Replicas, name, true) }
	r.must(checkpoint("first"))
	r.must(checkpoint("second"))

	// Blocks beyond the end of a file count, and nothing has to write or copy them.
	ballast, err := os.OpenFile(r.volumesFile(i, i.Replicas[0]), os.O_WRONLY, 0)
	r.must(err)
	r.must(errors.Join(unix.Fallocate(int(ballast.Fd()), unix.FALLOC_FL_KEEP_SIZE, 1<<30, 3<<30), ballast.Close()))
	if err := checkpoint("third"); err == nil || !strings.Contains(err.Error(), "allows one owner 3 GiB") {
		t.Errorf("a checkpoint above the share: %v", err)
	}
	r.must(errors.Join(checkpoints.Delete(r.ctx, r.c, i, i.Replicas, "first"), checkpoints.Delete(r.ctx, r.c, i, i.Replicas, "second")))
	r.backUp(false)
}

func TestADrainNamesTheReplicasThatHaveNoOtherHost(t *testing.T) {
	r := newDataRig(t)
	r.pack = r.packWith("")
	done, err := ship.Run(r.ctx, r.c, ship.Request{Pack: r.pack, Name: "web", On: hostsOf(r.procs[0]), Replicas: 1})
	r.must(err)
	r.must(await.Ready(r.ctx, r.c, done.ID, await.Release{Pack: r.pack.String()}))
	if _, err := admin.Drain(r.ctx, r.c, true, true); err == nil || !strings.Contains(err.Error(), "no other host is named: web/0") {
		t.Errorf("the drain ends with %v", err)
	}
}

// Such a node accepts only its operators, and the owner becomes one only during the ship.
func TestTheFirstShipCanNameTheLocalNode(t *testing.T) {
	r := newDataRigOn(t, func(*dataRig) []*proc { return []*proc{newProc(t).start()} })
	r.shipWithRows(ship.Settings{On: hostsOf(r.procs[0])}, edit.Secret{Name: "TOKEN", Value: []byte("x")})
	r.hasRows("db", 5)
}
