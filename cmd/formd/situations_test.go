package main_test

import (
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// situations are stories of one machine that fails. They play like the model's sequences: on whole nodes with fake VMs,
// in virtual time. The laptop's ticket names only the first node.
var situations = map[string]struct {
	nodes int // at the start
	play  func(*situation)
}{
	"the holder's disk is full":                   {3, func(s *situation) { s.holderGetsSick(syscall.ENOSPC, "full") }},
	"the holder's disk is read-only":              {3, func(s *situation) { s.holderGetsSick(syscall.EROFS, "read-only") }},
	"the holder's disk fails":                     {3, func(s *situation) { s.holderGetsSick(syscall.EIO, "failing") }},
	"the holder's disk hangs":                     {3, func(s *situation) { s.holderGetsSick(diskHangs, "hung") }},
	"a standby's disk is full":                    {3, (*situation).standbyFillsUp},
	"the disk of the first of two servers fills":  {1, (*situation).firstOfTwoFillsUp},
	"the first of two servers dies":               {1, (*situation).firstOfTwoDies},
	"two servers have a witness":                  {1, (*situation).witnessVotes},
	"the big server dies":                         {1, (*situation).bigServerDies},
	"the webhook hears of the first node":         {3, func(s *situation) { s.webhookHearsOfDeath(0) }},
	"the webhook hears of the last node":          {3, func(s *situation) { s.webhookHearsOfDeath(2) }},
	"the webhook is down for a while":             {3, (*situation).webhookIsDown},
	"the speaker cannot reach the webhook":        {3, (*situation).speakerLosesItsUplink},
	"a node joins after the webhook":              {1, (*situation).nodeJoinsAfterWebhook},
	"small servers join a big app":                {1, (*situation).smallServersJoin},
	"the laptop ships through a witness":          {1, (*situation).shipThroughWitness},
	"the last ingress is gone":                    {1, (*situation).lastIngressIsGone},
	"a wait begins as the holder dies":            {3, (*situation).waitBeginsAtTheDeath},
	"the node that has told of a death dies":      {3, (*situation).tellerDies},
	"the holder dies before a rollback":           {3, func(s *situation) { s.holderDiesBeforeRollback(false) }},
	"the holder returns for a rollback":           {3, func(s *situation) { s.holderDiesBeforeRollback(true) }},
	"the root fences an owner in":                 {3, (*situation).rootFencesOwner},
	"a server is installed anew":                  {1, (*situation).serverIsInstalledAnew},
	"a split hides a fence from a ship":           {2, func(s *situation) { s.fenceMeetsDeletion((*form).shipFiles) }},
	"a split hides a fence from a restore":        {2, func(s *situation) { s.fenceMeetsDeletion((*form).undelete) }},
	"a split hides hosts from a ship":             {2, func(s *situation) { s.hostsMeetDeletion((*form).shipFiles) }},
	"a split hides hosts from a restore":          {2, func(s *situation) { s.hostsMeetDeletion((*form).undelete) }},
	"a split hides the first hosts":               {2, (*situation).firstHostsMeetDeletion},
	"a split hides a password":                    {2, (*situation).passwordMeetsDeletion},
	"a split hides the end of a fence":            {2, (*situation).fenceEndsWhileHolderIsDown},
	"hosts change on one side of a split":         {2, (*situation).hostsMeetOtherChanges},
	"one side of a split closes a site":           {2, (*situation).closingMeetsOtherChanges},
	"one side of a split stops an app":            {2, (*situation).stopMeetsOtherChanges},
	"one side of a split begins copies":           {2, (*situation).copiesMeetOtherChanges},
	"an app borrows more than its host has":       {1, (*situation).borrowerOutgrowsHost},
	"a host runs out of memory":                   {1, (*situation).hostRunsOutOfMemory},
	"an idle app gets a checkpoint":               {3, (*situation).idleAppGetsCheckpoint},
	"a ship outlasts its node":                    {3, (*situation).shipLosesItsNode},
	"a wait outlasts its node":                    {3, (*situation).waitLosesItsNode},
	"private: a backup finds its renamed service": {1, (*situation).backupFindsRenamedService},
	"followers outlast their node":                {3, (*situation).followersLoseTheirNode},
	"a node that missed the ship returns first":   {3, (*situation).followerMeetsNodeThatIsBehind},
	"a follower hears of a later host":            {3, (*situation).followerMeetsLaterHost},
	"a pack waits an hour for a host":             {1, (*situation).packWaitsForHost},
	"a move brings the lost pack":                 {1, func(s *situation) { s.moveLacksPack(true) }},
	"a move names the lost pack":                  {1, func(s *situation) { s.moveLacksPack(false) }},
	"a volume outgrows its standby":               {1, (*situation).volumeOutgrowsStandby},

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

	"private: an app heals without its owner":      {4, (*situation).healsWithoutOwner},
	"private: 20 hosts fetch from each other":      {20, (*situation).twentyHostsFetchFromPeers},
	"private: a limited key sets a variable":       {3, (*situation).limitedKeySetsVariable},
	"private: a variable waits an hour for a host": {1, (*situation).variableWaitsForHost},
	"private: the owner sends lost variables":      {1, (*situation).ownerSendsLostVariables},

	"effect: the first releases fail":          {1, (*situation).firstReleasesFail},
	"effect: a stopped app gets releases":      {1, (*situation).stoppedAppGetsReleases},
	"effect: a sleeping app gets releases":     {1, (*situation).sleepingAppGetsReleases},
	"effect: a secret reaches the program":     {2, (*situation).secretReachesProgram},
	"effect: a migration gets more time":       {1, (*situation).migrationGetsMoreTime},
	"effect: a migration is rolled back":       {1, (*situation).migrationIsRolledBack},
	"effect: a migration fails four times":     {1, (*situation).migrationFailsAgainAndAgain},
	"effect: releases that never served":       {1, (*situation).rollbackSkipsReleasesThatNeverServed},
	"effect: a rollback meets migrated data":   {1, (*situation).rollbackMeetsMigratedData},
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
