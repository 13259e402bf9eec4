package main_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/node/config"
	"github.com/formthefog/formation/internal/owner/admin"
	"github.com/formthefog/formation/internal/owner/await"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/edit"
	"github.com/formthefog/formation/internal/owner/hosting"
	"github.com/formthefog/formation/internal/owner/move"
	"github.com/formthefog/formation/internal/owner/notify"
	"github.com/formthefog/formation/internal/owner/overview"
	"github.com/formthefog/formation/internal/owner/rollback"
	"github.com/formthefog/formation/internal/owner/secrets"
	"github.com/formthefog/formation/internal/owner/ship"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/text/progress"
)

// situations are stories of one machine that fails. They play like the model's sequences: on whole nodes with fake VMs,
// in virtual time. The laptop's ticket names only the first node.
var situations = map[string]struct {
	nodes int // at the start
	play  func(*situation)
}{
	"the holder's disk is full":                  {3, func(s *situation) { s.holderGetsSick(syscall.ENOSPC, "full") }},
	"the holder's disk is read-only":             {3, func(s *situation) { s.holderGetsSick(syscall.EROFS, "read-only") }},
	"the holder's disk fails":                    {3, func(s *situation) { s.holderGetsSick(syscall.EIO, "failing") }},
	"the holder's disk hangs":                    {3, func(s *situation) { s.holderGetsSick(diskHangs, "hung") }},
	"a standby's disk is full":                   {3, (*situation).standbyFillsUp},
	"the disk of the first of two servers fills": {1, (*situation).firstOfTwoFillsUp},
	"the first of two servers dies":              {1, (*situation).firstOfTwoDies},
	"two servers have a witness":                 {1, (*situation).witnessVotes},
	"the big server dies":                        {1, (*situation).bigServerDies},
	"the webhook hears of the first node":        {3, func(s *situation) { s.webhookHearsOfDeath(0) }},
	"the webhook hears of the last node":         {3, func(s *situation) { s.webhookHearsOfDeath(2) }},
	"the webhook is down for a while":            {3, (*situation).webhookIsDown},
	"the speaker cannot reach the webhook":       {3, (*situation).speakerLosesItsUplink},
	"a node joins after the webhook":             {1, (*situation).nodeJoinsAfterWebhook},
	"small servers join a big app":               {1, (*situation).smallServersJoin},
	"the laptop ships through a witness":         {1, (*situation).shipThroughWitness},
	"the last ingress is gone":                   {1, (*situation).lastIngressIsGone},
	"a wait begins as the holder dies":           {3, (*situation).waitBeginsAtTheDeath},
	"the node that has told of a death dies":     {3, (*situation).tellerDies},
	"the holder dies before a rollback":          {3, func(s *situation) { s.holderDiesBeforeRollback(false) }},
	"the holder returns for a rollback":          {3, func(s *situation) { s.holderDiesBeforeRollback(true) }},
	"the root fences an owner in":                {3, (*situation).rootFencesOwner},
	"a server is installed anew":                 {1, (*situation).serverIsInstalledAnew},
	"a split hides a fence from a ship":          {2, func(s *situation) { s.fenceMeetsDeletion((*form).shipFiles) }},
	"a split hides a fence from a restore":       {2, func(s *situation) { s.fenceMeetsDeletion((*form).undelete) }},
	"a split hides hosts from a ship":            {2, func(s *situation) { s.hostsMeetDeletion((*form).shipFiles) }},
	"a split hides hosts from a restore":         {2, func(s *situation) { s.hostsMeetDeletion((*form).undelete) }},
	"a split hides the first hosts":              {2, (*situation).firstHostsMeetDeletion},
	"a split hides a password":                   {2, (*situation).passwordMeetsDeletion},
	"a split hides the end of a fence":           {2, (*situation).fenceEndsWhileHolderIsDown},
	"hosts change on one side of a split":        {2, (*situation).hostsMeetOtherChanges},
	"one side of a split closes a site":          {2, (*situation).closingMeetsOtherChanges},
	"one side of a split stops an app":           {2, (*situation).stopMeetsOtherChanges},
	"one side of a split begins copies":          {2, (*situation).copiesMeetOtherChanges},
	"an app borrows more than its host has":      {1, (*situation).borrowerOutgrowsHost},
	"a host runs out of memory":                  {1, (*situation).hostRunsOutOfMemory},
	"an idle app gets a checkpoint":              {3, (*situation).idleAppGetsCheckpoint},
	"followers outlast their node":               {3, (*situation).followersLoseTheirNode},
	"a node that missed the ship returns first":  {3, (*situation).followerMeetsNodeThatIsBehind},
	"a follower hears of a later host":           {3, (*situation).followerMeetsLaterHost},
	"a pack waits an hour for a host":            {1, (*situation).packWaitsForHost},
	"a move brings the lost pack":                {1, func(s *situation) { s.moveLacksPack(true) }},
	"a move names the lost pack":                 {1, func(s *situation) { s.moveLacksPack(false) }},
	"a volume outgrows its standby":              {1, (*situation).volumeOutgrowsStandby},

	"written: one of two nodes dies, without data":       {2, (*situation).pairLosesAppWithoutData},
	"written: one of two nodes dies, with data":          {2, (*situation).pairLosesAppWithData},
	"written: one of two nodes dies at the first data":   {2, (*situation).pairLosesAppAtItsFirstData},
	"written: a holder that is cut off gets data":        {2, (*situation).cutOffHolderGetsData},
	"written: a standby that is cut off gets data":       {2, (*situation).cutOffStandbyGetsData},
	"written: both sides of a split get data":            {2, (*situation).bothSidesGetData},
	"written: the holder gets data alone":                {2, (*situation).holderGetsDataAlone},
	"written: the holder dies as it gets data alone":     {2, (*situation).holderDiesAtItsFirstDataAlone},
	"written: the standby gets data alone":               {2, (*situation).standbyGetsDataAlone},
	"written: an app without data updates":               {3, (*situation).appWithoutDataUpdates},
	"written: first data meets an update":                {3, func(s *situation) { s.firstDataMeetsUpdate(2, ship.Settings{}) }},
	"written: first data without copies meets an update": {1, func(s *situation) { s.firstDataMeetsUpdate(0, withoutCopies) }},
	"written: data without copies stays":                 {3, (*situation).dataWithoutCopiesStays},
	"written: an app without data or copies goes on":     {2, (*situation).appWithoutDataOrCopiesGoesOn},
	"written: an app without a standby waits":            {1, (*situation).appWithoutStandbyWaits},

	"effect: the first releases fail":          {1, (*situation).firstReleasesFail},
	"effect: a stopped app gets releases":      {1, (*situation).stoppedAppGetsReleases},
	"effect: a sleeping app gets releases":     {1, (*situation).sleepingAppGetsReleases},
	"effect: a secret reaches the program":     {2, (*situation).secretReachesProgram},
	"effect: a migration gets more time":       {1, (*situation).migrationGetsMoreTime},
	"effect: a migration is rolled back":       {1, (*situation).migrationIsRolledBack},
	"effect: a migration is given up first":    {1, (*situation).migrationIsGivenUpFirst},
	"effect: backups share the replica's disk": {1, (*situation).backupsShareTheDisk},
}

func TestSituations(t *testing.T) {
	testtier.NeedSlow(t)
	r := &runner{downloads: prepareDownloads(t)}
	for name := range situations {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if report, err := r.play(t, name); err != nil {
				t.Errorf("%v\n%s", err, report)
			}
		})
	}
}

// servedWithin is the promise for any one failure, without the start of the VM, which a fake one does not need.
const servedWithin = 30 * time.Second

func (s *situation) holderGetsSick(fault syscall.Errno, cause string) {
	s.useUsualDelays()
	holder := s.shipAndAwaitStandbys(2)
	holder.diskFault.Store(int64(fault))
	began := time.Now()
	successor := s.awaitAnotherHolder(holder)
	s.require(time.Since(began) < servedWithin, "the takeover took %v", time.Since(began))
	s.awaitAttention("web lacks a copy", "cannot write to its disk, which is "+cause)
	s.writeAndCheckRows(successor)

	holder.diskFault.Store(0)
	s.awaitStandbys(2)
	s.awaitAttention()
	s.require(s.holder() == successor, "the replica has moved again")
}

func (s *situation) standbyFillsUp() {
	holder := s.shipAndAwaitStandbys(2)
	sick := s.nodes[(slices.Index(s.nodes, holder)+1)%3]
	sick.diskFault.Store(int64(syscall.ENOSPC))
	s.awaitAttention("the copy on "+sick.cfg.Name+" is lost: its node cannot write to its disk, which is full", sick.cfg.Name+" cannot write")
	s.writeAndCheckRows(holder)
	sick.diskFault.Store(0)
	s.awaitAttention()
}

// startTwoServers ships the app on the first node, which is the only ingress, and then adds a second one.
func (s *situation) startTwoServers() (first, second *node) {
	first = s.shipAndAwaitStandbys(0)
	second = s.add(func(c *config.Config) { c.Ingress = false })
	s.awaitStandbys(1)
	return first, second
}

func (s *situation) takeOver() {
	s.must(s.run(func(f *form) error {
		p, err := move.PlanTakeover(f.ctx, f.client, move.TakeoverRequest{Instance: f.instance, Replica: refOf(s.app)})
		if err == nil {
			_, err = move.Takeover(f.ctx, f.client, p)
		}
		return err
	}))
}

func (s *situation) firstOfTwoFillsUp() {
	first, second := s.startTwoServers()
	first.diskFault.Store(int64(syscall.ENOSPC))
	s.awaitAttention("web needs a takeover by its owner", "n1 cannot write to its disk, which is full")
	err := s.run((*form).move)
	s.require(strings.Contains(fmt.Sprint(err), "n1 cannot write to its disk, which is full"), "the move ends with: %v", err)
	s.takeOver()
	s.require(s.awaitAnotherHolder(first) == second, "the second server does not run the app")
	s.writeAndCheckRows(second)
}

func (s *situation) firstOfTwoDies() {
	first, second := s.startTwoServers()
	s.must(s.run((*form).shipOnNewDisk))
	s.awaitAttention("a takeover needs its owner")
	s.must(first.kill())
	s.awaitAttention("web needs a takeover by its owner", "n1 does not answer", "n2 is cut off")
	err := s.run(func(f *form) error {
		_, err := rollback.ToRelease(f.ctx, f.client, rollback.ReleaseRequest{Instance: f.instance})
		return err
	})
	s.require(strings.Contains(fmt.Sprint(err), "may have the disk of release 1"), "a rollback without the holder ends with: %v", err)
	s.takeOver()
	s.writeAndCheckRows(second)
	s.awaitAttention("web cannot be reached by visitors: no ingress serves http://web.", "web has no copy in step", "n1 does not answer", "n2 is cut off")
}

func (s *situation) witnessVotes() {
	first, second := s.startTwoServers()
	witness := s.add(onlyVotes)
	s.awaitAttention()
	s.must(s.run(func(f *form) error {
		readers, err := secrets.Set(f.ctx, f.client, f.instance, "TOKEN", []byte("tulip"), nil)
		s.require(readers == 2, "%d nodes are said to read a secret (%v)", readers, err)
		return err
	}))
	s.must(s.run(func(f *form) error {
		_, err := admin.PlanForget(f.ctx, f.client, admin.ForgetRequest{Node: witness.cfg.Name, Force: true})
		return err
	}))
	s.require(strings.Contains(s.said, "a takeover needs its owner"), "a plan to remove the witness says only: %s", s.said)
	s.must(s.run(func(f *form) error {
		return f.updateSettings(ship.Settings{On: client.Hosts{"n1", "n2"}})
	}))
	s.require(strings.Contains(s.said, "a takeover needs its owner"), "hosts without the witness give only: %s", s.said)
	s.awaitAttention("a takeover needs its owner")
	s.must(s.run(func(f *form) error { return f.updateSettings(ship.Settings{On: client.Hosts{"n1", "n2", "n3"}}) }))
	s.awaitAttention()
	s.must(first.kill())
	s.require(s.awaitAnotherHolder(first) == second, "the second server does not run the app")
	s.writeAndCheckRows(second)
	files, err := filepath.Glob(filepath.Join(witness.cfg.Data, config.VMFolder, "*", "*"))
	s.require(err == nil && len(files) == 0, "the witness keeps %v (%v)", files, err)
	files, err = filepath.Glob(filepath.Join(witness.cfg.Data, "secrets", "*"))
	s.require(err == nil && len(files) == 0, "the witness has secrets: %v (%v)", files, err)
}

func onlyVotes(c *config.Config) { c.Witness, c.CPUs, c.Memory, c.Disk = true, 0, 0, 0 }

func (s *situation) shipThroughWitness() {
	witness := s.add(onlyVotes)
	s.must(s.awaitNodes())
	slices.Reverse(s.nodes) // the laptop asks the first
	s.must(s.run((*form).shipFiles))
	s.must(s.run(func(f *form) error {
		packs, err := witness.api.Packs(f.ctx)
		s.require(len(packs) == 0, "the witness has %+v", packs)
		return err
	}))
}

func (s *situation) lastIngressIsGone() {
	only := s.shipAndAwaitStandbys(0)
	only.cfg.Ingress = false
	s.must(errors.Join(only.kill(), s.start(only)))
	s.awaitAttention("web cannot be reached by visitors", "exists on one node only")
}

func (s *situation) waitBeginsAtTheDeath() {
	s.must(s.shipAndAwaitStandbys(2).kill())
	s.must(s.run(func(f *form) error { return await.Running(f.ctx, f.client, f.instance, true) }))
	s.require(s.holder() != nil, "the wait has ended while no node runs the app")
}

// The app is stopped meanwhile, so that the holder cannot carry the rollback out.
func (s *situation) holderDiesBeforeRollback(returns bool) {
	holder := s.shipAndAwaitStandbys(2)
	s.must(s.run((*form).shipOnNewDisk))
	copiedDisk := holder.vms.Ready()[0].Incarnation
	s.writeAndCheckRows(holder)
	s.awaitStandbys(2)
	setPhase := func(phase crdt.Phase) {
		s.must(s.run(func(f *form) error {
			return edit.Spec(f.ctx, f.client, f.instance, func(s *crdt.Spec) { s.Phase = phase })
		}))
	}
	setPhase(crdt.PhaseStopped)
	s.must(s.run(func(f *form) error {
		_, err := rollback.ToRelease(f.ctx, f.client, rollback.ReleaseRequest{Instance: f.instance})
		return err
	}))
	s.must(errors.Join(retry(s.checkAgreement), holder.kill()))
	setPhase(crdt.PhaseRunning)
	<-time.After(time.Minute) // both standbys try
	s.awaitAttention("only its former node has disk", "web lacks a copy", holder.cfg.Name+" does not answer")
	if returns {
		s.must(s.start(holder))
	} else {
		s.must(s.run((*form).rollBack))
	}
	s.require((s.awaitAnotherHolder(nil) == holder) == returns, "a node without the disk runs the app")
	s.require(returns || s.holder().vms.Ready()[0].Incarnation == copiedDisk, "the standby has given its disk up")
	s.writeAndCheckRows(s.holder())
}

func small(c *config.Config) { c.Memory, c.Disk = 1<<30, 8<<30 }

func (s *situation) bigServerDies() {
	big := s.shipAndAwaitStandbys(0)
	s.add(small)
	s.add(small)
	s.awaitStandbys(2)
	s.must(s.run(func(f *form) error { f.memory = 2 << 30; return f.shipFiles() }))
	s.require(strings.Contains(s.said, "no standby has room for web at its new size"), "the ship says only: %s", s.said)
	s.awaitAttention("web would stay down if its node died")
	s.writeAndCheckRows(big)
	s.awaitStandbys(2)

	invite, err := big.api.Invite(context.Background(), api.InviteRequest{})
	s.must(errors.Join(err, big.kill()))
	s.awaitAttention("web lacks room for its replicas: replica 0 has its data on n", "web lacks a copy", "n1 does not answer")
	s.must(s.run((*form).backUp))
	rented := s.add(func(c *config.Config) { c.Memory, c.Join = 6<<30, invite.Ticket })
	s.require(s.awaitAnotherHolder(big) == rented, "a small node runs the app")
	s.writeAndCheckRows(rented)
	s.must(s.run((*form).restore))
	s.rows &^= 1 << s.written
	s.writeAndCheckRows(rented)
}

func (s *situation) smallServersJoin() {
	s.must(s.run(func(f *form) error { f.memory = 2 << 30; return f.shipFiles() }))
	big := s.holder()
	s.writeAndCheckRows(big)
	s.add(small)
	s.add(small)
	s.awaitStandbys(2)
	s.awaitAttention("web would stay down if its node died")

	s.must(big.kill())
	rented := s.add(func(c *config.Config) { c.Bootstrap = []string{s.nodes[1].address} }) // its ticket names only the dead node
	s.require(s.awaitAnotherHolder(big) == rented, "a small node runs the app")
	s.writeAndCheckRows(rented)
}

func (s *situation) volumeOutgrowsStandby() {
	holder := s.shipAndAwaitStandbys(0)
	standby := s.add(small)
	s.awaitStandbys(1)
	s.must(s.run(func(f *form) error { f.volume = 10 << 30; return f.shipFiles() }))
	s.require(strings.Contains(s.said, "no standby has room for web at its new size"), "the ship says only: %s", s.said)
	s.awaitAttention("the copy on n2 is behind: its node offers 8 GiB of disk, and would need 11 GiB")
	self, err := standby.api.Node(context.Background())
	s.require(err == nil && self.Node.Disk == 8<<30, "the standby offers %d bytes (%v)", self.Node.Disk, err)
	s.writeAndCheckRows(holder)
	s.add(func(*config.Config) {})
	s.awaitStandbys(1)
}

// inbox is a webhook.
type inbox struct {
	mu       sync.Mutex
	isDown   bool
	onlyFrom *node // the others cannot connect; nil: all can
	messages []string
}

func (in *inbox) reachedFrom(n *node) func(url string, body []byte) error {
	return func(_ string, body []byte) error { return in.receive(n, body) }
}

func (in *inbox) receive(from *node, body []byte) error {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.onlyFrom != nil && from != in.onlyFrom {
		return &net.OpError{Op: "dial", Err: syscall.ENETUNREACH}
	}
	if in.isDown {
		return errors.New("it answers 502 Bad Gateway")
	}
	var message struct{ Text string }
	if body != nil {
		err := json.Unmarshal(body, &message)
		in.messages = append(in.messages, message.Text)
		return err
	}
	return nil
}

// hears lets time pass, and checks that one message with each of these texts has come, and no other.
func (s *situation) hears(within time.Duration, texts ...string) {
	time.Sleep(within)
	s.webhook.mu.Lock()
	defer s.webhook.mu.Unlock()
	s.require(slices.EqualFunc(s.webhook.messages, texts, strings.Contains), "the webhook has heard %q, want %q", s.webhook.messages, texts)
	s.webhook.messages = nil
}

func (s *situation) addWebhook() {
	s.useUsualDelays()
	s.shipAndAwaitStandbys(2)
	s.must(s.run(func(f *form) error {
		if _, err := notify.Add(f.ctx, f.client, "https://hooks.test/secret"); err != nil {
			return err
		}
		_, err := notify.Test(f.ctx, f.client, "")
		return err
	}))
	s.hears(time.Minute, "test: ")
}

func (s *situation) webhookHearsOfDeath(n int) {
	s.addWebhook()
	death := s.nodes[n].cfg.Name + " does not answer"
	s.must(s.nodes[n].kill())
	s.hears(time.Minute, "warning: "+death)
	s.hears(2 * time.Minute)
	s.must(s.start(s.nodes[n]))
	s.hears(2*time.Minute, "over: "+death)

	s.must(errors.Join(s.nodes[n].kill(), s.start(s.nodes[n])))
	s.hears(2 * time.Minute)
}

func (s *situation) webhookIsDown() {
	s.addWebhook()
	setDown := func(isDown bool) {
		s.webhook.mu.Lock()
		defer s.webhook.mu.Unlock()
		s.webhook.isDown = isDown
	}
	setDown(true)
	s.must(s.nodes[2].kill())
	s.hears(time.Minute)
	setDown(false)
	s.hears(time.Minute, "n3 does not answer")
}

func (s *situation) nodeJoinsAfterWebhook() {
	first := s.shipAndAwaitStandbys(0)
	s.must(s.run(func(f *form) error { _, err := notify.Add(f.ctx, f.client, "https://hooks.test/secret"); return err }))
	s.add(small)
	awaitUninformed := func(count int) {
		s.await(func(f *form) error {
			found, err := overview.CheckDuties(f.ctx, f.client)
			if len(found) != count || count > 0 && found[0].Kind != "webhooks-unknown" {
				return errors.Join(err, fmt.Errorf("want %d nodes without the webhook: %v", count, found))
			}
			return err
		})
	}
	awaitUninformed(1)
	s.must(s.run(func(f *form) error { _, err := notify.Test(f.ctx, f.client, ""); return err }))
	awaitUninformed(0)
	s.hears(time.Minute, "test: ")
	s.must(first.kill())
	s.hears(time.Minute, "n1 does not answer")
}

func (s *situation) tellerDies() {
	s.addWebhook()
	var speakers []*node
	s.must(s.run(func(f *form) error {
		hooks, err := notify.List(f.ctx, f.client)
		s.must(err)
		speakers = slices.SortedFunc(slices.Values(s.nodes), func(a, b *node) int {
			return slices.Index(hooks[0].Nodes, a.key) - slices.Index(hooks[0].Nodes, b.key)
		})
		return nil
	}))
	s.must(speakers[0].kill())
	s.hears(2*time.Minute, speakers[0].cfg.Name+" does not answer")
	s.must(errors.Join(s.start(speakers[0]), s.awaitNodes(), speakers[1].kill()))
	s.must(retry(func() error {
		s.webhook.mu.Lock()
		defer s.webhook.mu.Unlock()
		if all := strings.Join(s.webhook.messages, "\n"); !strings.Contains(all, "over: "+speakers[0].cfg.Name) {
			return fmt.Errorf("the webhook has heard only %q", all)
		}
		return nil
	}))
}

// The holder is the first to speak.
func (s *situation) speakerLosesItsUplink() {
	s.addWebhook()
	others := lists.Filter(s.nodes, func(n *node) bool { return n != s.holder() })
	s.webhook.mu.Lock()
	s.webhook.onlyFrom = others[0]
	s.webhook.mu.Unlock()
	s.must(others[1].kill())
	s.hears(time.Minute, others[1].cfg.Name+" does not answer")
	s.hears(2 * time.Minute)
}

func (s *situation) serverIsInstalledAnew() {
	_, second := s.startTwoServers()
	nameBoth := func(f *form) error {
		_, err := hosting.Resolve(f.ctx, f.client, client.Hosts{"n1", "n2"}, []stmt.Key{s.nodes[0].key, second.key}, nil)
		return err
	}
	s.must(second.kill())
	heir := s.add(func(c *config.Config) { c.Name = "n2" })
	s.await(func(f *form) error {
		if err := nameBoth(f); err != nil || !strings.Contains(s.said, heir.key.String()+" in place of n2") {
			return fmt.Errorf("naming the hosts says %q (%v)", s.said, err)
		}
		if all, err := overview.Read(f.ctx, f.client); !strings.Contains(fmt.Sprint(all.Attention), heir.key.String()+" has the same name") {
			return fmt.Errorf("no remedy names the new node: %v (%v)", all.Attention, err)
		}
		return nil
	})
}

// situation is a swarm with one app. A failed check ends the process.
type situation struct {
	*swarm
	app               string
	commands, written int
	rows              numbers
	said              string // by the last command
}

func (s *situation) must(err error) {
	if err != nil {
		fmt.Println("FAULT:", err)
		os.Exit(1)
	}
}

func (s *situation) require(holds bool, format string, args ...any) {
	if !holds {
		s.must(fmt.Errorf(format, args...))
	}
}

func (s *situation) add(change func(*config.Config)) *node {
	n, err := s.addNode(change)
	s.must(err)
	return n
}

// useUsualDelays restarts the nodes with the default of takeover-delay.
func (s *situation) useUsualDelays() {
	for _, n := range s.nodes {
		n.cfg.TakeoverDelay = 0
		s.must(errors.Join(n.kill(), s.start(n)))
	}
	s.must(s.awaitNodes())
}

// run runs a command of the laptop, whose kit remembers nodes.
func (s *situation) run(verb func(*form) error) (err error) {
	s.commands, s.said = s.commands+1, ""
	p := s.net.newProcess("10.0.1.1")
	defer p.kill()
	ctx, cancel := context.WithTimeout(p.alive, patience)
	defer cancel()
	f := &form{command: command{kit: laptop, app: s.app, n: s.commands}, swarm: s.swarm}
	f.ctx = progress.WithObserver(ctx, func(e progress.Event) { s.said += e.Text + "\n" })
	cfg := s.configOf(laptop, s.nodes[0], p)
	cfg.Route.KnownDir = filepath.Join(s.dir, laptop, "nodes")
	if f.client, err = client.Dial(f.ctx, cfg); err != nil {
		return err
	}
	defer f.client.Close()
	if f.instance, err = f.client.FindWhole(f.ctx, refOf(s.app)); err != nil && client.ExitCode(err) != api.ExitNotFound {
		return err
	}
	return verb(f)
}

func (s *situation) await(check func(*form) error) {
	s.must(retry(func() error { return s.run(check) }))
}

func (s *situation) shipAndAwaitStandbys(n int) (holder *node) {
	s.must(s.run((*form).shipFiles))
	s.writeAndCheckRows(s.holder())
	s.awaitStandbys(n)
	return s.holder()
}

func (s *situation) awaitStandbys(n int) {
	s.await(func(f *form) error {
		if p, _ := f.instance.ProtectionOf(0); p.InStep != n || p.HolderAbsent {
			return fmt.Errorf("want %d standbys in step: %s", n, p.Text)
		}
		return nil
	})
}

// holder returns the node that runs the app, or nil unless exactly one does.
func (s *situation) holder() *node {
	running := lists.Filter(s.nodes, func(n *node) bool { return len(n.vms.Ready()) > 0 })
	if len(running) != 1 {
		return nil
	}
	return running[0]
}

// awaitAnotherHolder waits until a new holder is the only node that runs the app.
func (s *situation) awaitAnotherHolder(former *node) *node {
	for began := time.Now(); s.holder() == nil || s.holder() == former; time.Sleep(100 * time.Millisecond) {
		if time.Since(began) > patience {
			s.must(s.run(func(f *form) error { return fmt.Errorf("nobody takes over: %s", f.instance.Reason) }))
		}
	}
	return s.holder()
}

func (s *situation) writeAndCheckRows(holder *node) {
	s.written++
	s.rows |= 1 << s.written
	s.must(s.writeRow(s.written))
	v, err := fakeGuest{holder.vms.Ready()[0], holder}.readVolume()
	s.require(err == nil && v.Rows == s.rows, "the app has the rows %v, want %v (%v)", v.Rows, s.rows, err)
}

// awaitAttention waits until form ls --attention has one line for each of these texts, and no other.
func (s *situation) awaitAttention(texts ...string) {
	s.await(func(f *form) error {
		all, err := overview.Read(f.ctx, f.client)
		lines := lists.Map(all.Attention, func(c overview.Concern) string { return c.Text })
		for _, text := range texts {
			at := slices.IndexFunc(lines, func(line string) bool { return strings.Contains(line, text) })
			if at < 0 {
				return errors.Join(err, fmt.Errorf("%q is not among %q", text, lines))
			}
			lines = slices.Delete(lines, at, at+1)
		}
		if len(lines) > 0 {
			return fmt.Errorf("these need attention too: %q", lines)
		}
		return err
	})
}
