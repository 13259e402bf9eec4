package main

import (
	"context"
	"crypto/ed25519"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	settings "github.com/formthefog/formation/store/run"
)

func TestALockedReleaseNeverSharesItsDisk(t *testing.T) {
	h := newTEEHome(t)
	h.daemon.onDisks = func(id string) []api.Disk {
		return append(h.listDisks(id), api.Disk{State: api.DiskInUse, HasData: true})
	}
	id := h.ship()
	for _, pack := range []string{h.putPack(settings.ConfidentialLocked), h.pack} {
		before := h.spec(id).Disk
		h.expect(api.ExitUsage, "ship --keep-disk "+pack, "omit --keep-disk")
		h.expect(0, "ship "+pack, "set aside")
		if h.spec(id).Disk == before {
			t.Errorf("pack %s runs on the disk %s too", pack, before)
		}
	}
}

var teeNode = stmt.KeyOf(testKey(9))

// shipOn creates the instance db on some hosts, and returns its ID.
func (h *teeHome) shipOn(hosts string) string {
	h.t.Helper()
	return h.expect(0, "ship "+h.pack+" --allow-simulated --on "+hosts)
}

// listed returns an instance as the honest node lists it.
func (h *teeHome) listed(id string) (i api.Instance) {
	h.t.Helper()
	i, err := api.NewClient(api.UnixDialer(h.honestSocket())).Instance(h.t.Context(), id)
	must(h.t, err)
	return i
}

func (h *teeHome) honestSocket() string {
	h.lie(nil)
	return filepath.Join(h.dir, "liar")
}

func TestLeavingGivesUpNoDataOnAVouchedHost(t *testing.T) {
	h := newTEEHome(t)
	id := h.shipOn(teeNode.String())
	h.expect(0, "node vouch "+teeNode.String())
	h.expect(0, "manage update db --on me --leave-now")
	if slot := h.spec(id).Grant.Slot(0); slot.Rewinds > 0 {
		t.Errorf("the replica may start empty: %+v", slot)
	}
}

func TestALyingNodeBecomesNoHost(t *testing.T) {
	h := newTEEHome(t)
	id, stranger := h.shipOn(teeNode.String()), stmt.KeyOf(testKey(77))
	h.expect(0, "node vouch "+teeNode.String())
	i := h.listed(id)
	i.Protection = []api.Protection{{Holder: stranger}}
	h.lie(map[string]any{"/instances": []api.Instance{i}})
	h.expect(0, "manage update db --on me")
	if slices.Contains(h.spec(id).Leaving, stranger) {
		t.Error("a stranger is signed in as leaving")
	}

	h.lie(map[string]any{"/nodes": []api.Node{{Key: stranger, Name: "berlin"}}})
	h.expect(api.ExitUsage, "ship --name vault --on berlin "+h.pack, "could pose as berlin", stranger.String())
}

func TestADeletedConfidentialInstanceNeedsHosts(t *testing.T) {
	h := newTEEHome(t)
	id := h.ship()
	h.deleteWithoutRecord(id)
	h.daemon.left = []api.LeftVolumes{{ID: id + "-0", Name: "db", Pack: h.pack}}
	h.expect(api.ExitUsage, "restore --deleted db", "does not know its hosts")
	h.expect(api.ExitFailed, "restore --deleted db --on "+stmt.KeyOf(testKey(77)).String(), "is not one of the hosts")
	h.expect(0, "restore --deleted db --on "+teeNode.String())
	if !slices.ContainsFunc(h.daemon.View().Instances(), func(s appspec.Spec) bool { return slices.Equal(s.Operators, []stmt.Key{teeNode}) }) {
		t.Error("the restored instance lacks its host")
	}
}

// forget removes the folders of this machine whose names match a pattern.
func (h *teeHome) forget(pattern string) {
	must(h.t, filepath.WalkDir(h.dir, func(path string, d os.DirEntry, err error) error {
		if matches, _ := filepath.Match(pattern, filepath.Base(path)); err == nil && matches && d.IsDir() {
			must(h.t, os.RemoveAll(path))
			return filepath.SkipDir
		}
		return err
	}))
}

func TestANameLeadsOnlyToTheInstanceThatIsSignedWithIt(t *testing.T) {
	h := newTEEHome(t)
	web := h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	h.ship()
	replica := api.Replica{Node: teeNode, Phase: "running", Ready: true, Address: new("10.1.2.3")}
	h.lie(map[string]any{"/instances": []api.Instance{{ID: web, Name: "db", Owner: stmt.KeyOf(h.owner), Replicas: []api.Replica{replica}}}})
	for _, line := range []string{"manage exec db -- x", "secret set db KEY", "proxy db 80"} {
		h.forget("confidential")
		h.expect(api.ExitNotAllowed, line, "offers "+web)
	}
	h.expect(api.ExitNotAllowed, "manage exec 10.1.2.3 -- x", "could belong to a confidential one")

	h.lie(nil)
	h.expect(0, "rm db --yes")
	h.forget("confidential")
	h.lie(map[string]any{"/instances": []api.Instance{{ID: web, Name: "db", Owner: stmt.KeyOf(h.owner), Replicas: []api.Replica{replica}}}})
	h.expect(api.ExitNotAllowed, "manage exec db -- x", "that instance is web")
}

func TestAWithdrawnGrantIsNeverSignedAgain(t *testing.T) {
	h := newTEEHome(t)
	h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	h.ship()
	device := stmt.KeyOf(testKey(77)).String()
	h.expect(0, "key device add "+device+" --may deploy:db")
	earlier := api.Statements{Statements: h.daemon.OwnerStatements(stmt.KeyOf(h.owner))}
	h.expect(0, "manage update db --plain-peer web")
	h.lie(map[string]any{"/statements": earlier})
	for _, line := range []string{"verify db --unpublish", "key device add " + device + " --may read", "key device rm " + device, "manage stop db"} {
		h.expect(api.ExitFailed, line, "older state")
	}
	h.expect(0, "manage delegate web "+stmt.KeyOf(testKey(78)).String())
}

func TestAShipFailsIfItCannotSignThatVolumesHaveData(t *testing.T) {
	h := newTEEHome(t)
	submit := h.daemon.onSubmit
	h.daemon.onSubmit = func(raws ...[]byte) ([]stmt.ID, error) {
		if len(h.daemon.View().Instances()) > 0 && len(h.marks) > 0 {
			return nil, errors.New("the disk is full")
		}
		return submit(raws...)
	}
	h.expect(api.ExitFailed, "ship "+h.pack+" --allow-simulated --on any", "could not sign that it has data", "form secret sync db")
	h.daemon.onSubmit = submit
	h.expect(0, "secret sync db")
	if s := h.daemon.View().Instances()[0]; !s.Grant.Slot(0).Filled {
		t.Errorf("after the hint: %+v", s.Grant)
	}
}

func TestAHostCannotPresentEmptyVolumes(t *testing.T) {
	h := newTEEHome(t)
	id := h.ship()
	if s := h.spec(id); !s.Grant.Slot(0).Filled || s.Restart > 0 {
		t.Fatalf("after the ship: %+v", s)
	}
	must(t, h.change(func() { h.replicas[id].disk, h.replicas[id].booted, h.marks = teeDisk{}, "", nil }))
	h.expect(api.ExitFailed, "secret sync db", "refuses its disk")
	h.expect(0, "secret sync db --accept-disk")
	if slot := h.spec(id).Grant.Slot(0); !slot.Filled || slot.Rewinds != 1 {
		t.Errorf("after the new disk has its first mark: %+v", slot)
	}
}

func TestTheOwnerAnswersOnlyAfterMostVoters(t *testing.T) {
	h := newTEEHome(t)
	id := h.ship()
	au, err := authors.New(h.owner, testNet, h.daemon.OwnerStatements(stmt.KeyOf(h.owner)))
	must(t, err)
	raws, err := au.Set(id, func(s *appspec.Spec) {
		s.Replicate, s.Partition, s.Restart = appspec.ReplicateSync, appspec.PartitionStopMinority, s.Restart+1
		s.Voters = slices.SortedFunc(slices.Values([]stmt.Key{teeNode, stmt.KeyOf(testKey(77)), stmt.KeyOf(testKey(78))}), stmt.Key.Compare)
	})
	must(t, err)
	_, err = h.daemon.onSubmit(raws...)
	must(t, err)

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	c, err := client.Dial(ctx, client.Config{Route: swarm.Route{Socket: h.honestSocket()}, Key: func() (ed25519.PrivateKey, error) { return h.owner, nil }})
	must(t, err)
	defer c.Close()
	i, err := c.FindWhole(ctx, client.Ref{Name: "db", Slot: -1})
	must(t, err)
	keys, err := await.SyncKey(progress.WithObserver(ctx, func(e progress.Event) {
		if strings.Contains(e.Text, "only 1 of the 3 voters") {
			cancel()
		}
	}), c, i)
	var u *custody.Unlocked
	must(t, h.change(func() { u, _ = h.replicas[id].guest.Unlocked() }))
	if !errors.Is(err, context.Canceled) || u != nil {
		t.Fatalf("%+v, %v; unlocked: %t", keys, err, u != nil)
	}
	h.expect(0, "secret sync db --accept-disk --replica 0", "key given to 1 guest")
}

func TestAFallbackLastsForOneConfidentialRelease(t *testing.T) {
	h := newTEEHome(t)
	id := h.shipOn("any --env RELEASE=1")
	h.expect(0, "manage update db --env RELEASE=2")
	if s := h.spec(id); !s.HasFallback() {
		t.Fatal("the second release has no fallback")
	}
	i := h.listed(id)
	i.Replicas[0].Undone = "a lie"
	h.lie(map[string]any{"/instances": []api.Instance{i}})
	h.expect(0, "manage update db --env RELEASE=3", "gives its key to no earlier one")
	if s := h.spec(id); s.HasFallback() {
		t.Errorf("the fallback is %+v", s.Fallback)
	}

	h.lie(nil)
	h.expect(0, "manage update db --env RELEASE=4")
	h.expect(0, "ship --no-rollback "+h.pack)
	if s := h.spec(id); s.HasFallback() {
		t.Error("--no-rollback leaves the fallback granted")
	}
}

func TestARestoreRevivesNoHostAndNoForeignPack(t *testing.T) {
	h := newTEEHome(t)
	id, file := h.ship(), filepath.Join(h.dir, "db.backup")
	h.expect(0, "backup db --volumes-only -o "+file)
	h.expect(0, "manage update db --on "+teeNode.String())
	h.expect(0, "restore --name twin "+file)
	for _, s := range h.daemon.View().Instances() {
		if !slices.Equal(s.Operators, []stmt.Key{teeNode}) {
			t.Errorf("%s has the hosts %v", s.Name, s.Operators)
		}
	}
	h.deleteWithoutRecord(id)
	h.daemon.left = []api.LeftVolumes{{ID: id + "-0", Name: "db", Pack: h.putPack(settings.ConfidentialLocked)}}
	h.expect(api.ExitNotAllowed, "restore --deleted db", "none of those that this machine has seen")

	h.forget("confidential")
	h.expect(0, "restore --name new --allow-simulated "+file, "any node as a host")
}

func TestADeletedConfidentialInstanceReturnsAsItsOwnerSignedIt(t *testing.T) {
	h := newTEEHome(t)
	id := h.ship()
	h.expect(0, "rm db --yes")
	h.forget("confidential")
	h.daemon.left = []api.LeftVolumes{{ID: id + "-0", Name: "db", Pack: h.putPack(settings.ConfidentialLocked)}}
	h.expect(0, "restore --deleted db")
	if s := h.daemon.View().Instances()[0]; s.Pack != h.pack || s.Grant == nil {
		t.Errorf("db runs %s with the grant %v", s.Pack, s.Grant)
	}
}

// The marks of a disk without copies would refuse its successor when the copies return.
func TestEveryVerbEndsTheMarksWithTheCopies(t *testing.T) {
	for _, verb := range []string{"update", "ship"} {
		t.Run(verb, func(t *testing.T) {
			h := newTEEHome(t)
			id := h.expect(0, "ship "+h.pack+" --allow-simulated --on any --replicate sync")
			h.expect(0, map[string]string{"update": "update db", "ship": "ship " + h.pack}[verb]+" --replicate off")
			if slot := h.spec(id).Grant.Slot(0); slot.Rewinds != 1 {
				t.Errorf("the grant's slot is %+v, want one rewind", slot)
			}
		})
	}
}
