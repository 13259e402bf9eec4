package main_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/gologshim"

	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// The variables of TestModel; see CONTRIBUTING.md.
const (
	countVariable = "FORMATION_SEQUENCES"
	seedVariable  = "FORMATION_SEED"
	stepsVariable = "FORMATION_STEPS"
	logVariable   = "FORMATION_NODE_LOG"
	// TestModel passes these to the process that plays one sequence.
	folderVariable    = "FORMD_TEST_FOLDER"
	downloadsVariable = "FORMD_TEST_DOWNLOADS"
)

// crossings are sequences that every run plays.
var crossings = map[string]string{
	"a fresh clone keeps uploads, variables and the public site":   "laptop up shop-app 1; desktop up-fresh shop-app 2",
	"a rollback returns variables and secrets on any machine":      "laptop ship web 1; laptop ship web 2; laptop wipe web 3; desktop rollback web 4; ci update web 5; ci rollback web 6",
	"a project's restore brings a disk back under a later release": "laptop up wiki-app 1; laptop backup-on-node wiki-app 2; laptop up wiki-app 3; laptop restore wiki-app 4",
	"a service without volumes returns with its mode of copies":    "laptop up wiki-app 1; desktop copies wiki-app 4; desktop delete wiki-app 5; laptop up wiki-app 6",
	"a restore reaches the release that serves":                    "laptop ship web 1; laptop backup web 2; laptop ship-broken web 3; desktop restore web 4",
	"a release that merges with a restart is undone":               "laptop ship web 1; laptop ship-broken web 2 & ci restart web 3 cut",
	"commands through two nodes apply in turn":                     "laptop ship web 1; laptop password web 2 & desktop domain web 3 apart; laptop job web 4 & desktop ship web 5 apart",
	"a rotation outlasts a merge":                                  "laptop ship web 1; ci move web 2; laptop domain web 3; desktop ship-broken web 4; laptop update web 5 & desktop secret web 6 cut",
	"a limited key leaves the release that serves its domain":      "desktop up shop-app 1; desktop up-broken shop-app 2; ci restart shop-app 4; ci copies shop-app 3",
	"later hosts get the secrets of the release that serves":       "laptop ship web 1; laptop hosts web 2; laptop ship-broken web 3; laptop hosts web 5; laptop move web 6; laptop move web 7",
	"protection follows a service": "laptop up-renamed notes-proxy 1; laptop password notes-proxy 2; laptop domain notes-proxy 3; laptop job notes-proxy 4; " +
		"desktop up-alone notes-proxy 5; desktop up-shared notes-proxy 6",
	"a backup protects a new instance": "laptop ship web 1; laptop password web 2; laptop domain web 3; laptop backup web 4; laptop password-rm web 5; " +
		"laptop delete web 6; desktop ship web 7; desktop restore web 8",
	"an older backup opens no site": "laptop ship web 1; laptop backup web 2; laptop password web 3; laptop hosts web 5; " +
		"laptop delete web 6; desktop restore web 7; desktop password web 8; desktop delete web 9; laptop restore web 10",
	"a project returns whole": "laptop up shop-app 1; laptop password shop-app 2; laptop job shop-app 3; laptop backup-on-node shop-app 4; " +
		"laptop delete shop-app 5; desktop restore shop-app 6; desktop down-up-fresh shop-app 7",
	"a new kernel outlasts ships from other machines, and can be undone": "laptop ship web 1; laptop upgrade web 2; desktop ship web 3; desktop upgrade web 4; " +
		"laptop rollback web 5; laptop up shop-app 6; laptop upgrade shop-app 7; desktop up-fresh shop-app 8",
	"a fence ends only by name": "laptop ship web 1; laptop backup web 2; laptop fence web 3; ci ship-files web 4; ci unfence web 5; laptop rollback web 6; " +
		"laptop move web 7; laptop clone twin 8; laptop delete web 9; desktop restore web 10; desktop expire-renew web 11; laptop unfence web 12",
	"a copy is private until its owner opens it": "laptop ship web 1; laptop network web 2; laptop clone twin 3; ci open twin 4; desktop ship-files twin 5; " +
		"laptop delete twin 6; desktop undelete twin 7; laptop open twin 8",
	"a private app rolls back, and stays private": "laptop up shop-app 1; laptop private shop-app 2; laptop up-fresh shop-app 3; laptop rollback shop-app 4; " +
		"desktop up-fresh shop-app 5; laptop open shop-app 6",
	"a private app renews its certificate": "laptop ship web 1; laptop domain web 2; laptop private web 3; desktop certificate web 4; laptop open web 5",
	"privacy outlasts a deletion": "laptop up shop-app 1; laptop private shop-app 2; laptop down-up-fresh shop-app 3; laptop open shop-app 4; " +
		"laptop ship web 5; laptop private web 6; laptop delete web 7; desktop ship web 8; laptop open web 9",
	"privacy follows a service": "laptop up-alone notes-proxy 1; laptop private notes-proxy 2; laptop up-renamed notes-proxy 3; desktop up-shared notes-proxy 4; " +
		"laptop up-alone notes-proxy 5; laptop open notes-proxy 6",
	"an older backup gets the later privacy and networks": "laptop up shop-app 1; laptop backup shop-app 2; laptop private shop-app 3; laptop network shop-app 4; " +
		"desktop up shop-app 5; laptop delete shop-app 6; desktop restore shop-app 7",
	"an older backup gets a later fence": "laptop ship web 1; laptop backup web 2; laptop fence web 3; laptop delete web 4; laptop ship web 5; laptop unfence web 6; desktop restore web 7",
	"a sleeper is released, moved and restored": "laptop ship web 1; laptop sleep web 2; ci ship-files web 3; laptop backup web 4; laptop move web 5; " +
		"laptop pause-resume web 6; laptop rollback web 7; laptop delete web 8; desktop restore web 9",
	"files on the disk outlast releases, moves and deaths": "laptop ship blog 1; ci ship-files blog 2; laptop refused-scale blog 3; laptop ship-broken blog 4; " +
		"laptop node-dies blog 5; desktop ship blog 6; laptop drain blog 7; laptop rollback blog 8; laptop delete blog 9; desktop undelete blog 10; laptop stop-ship-start blog 11",
	"files on the disk return from copies of earlier releases": "laptop ship blog 1; laptop checkpoint blog 2; laptop backup blog 3; laptop ship blog 4; " +
		"laptop checkpoint-restore blog 5; laptop ship blog 6; laptop rollback-volumes blog 7; laptop ship blog 8; laptop manage-rollback blog 9; desktop restore blog 10",
	"files without copies stay with their node": "laptop ship blog 1; laptop copies blog 3; laptop refused-move blog 4; laptop drain blog 5; " +
		"laptop node-dies blog 7; laptop delete blog 8; laptop undelete blog 9",
	"files on the disk outlast the flags that leave them": "laptop ship blog 1; laptop ephemeral-and-back blog 2; laptop separate-data blog 3; ci ship-keep-disk blog 4; " +
		"desktop new-disk-and-back blog 5; ci add-volume blog 6; laptop ship-no-wait blog 7; laptop node-dies blog 8; laptop rollback blog 9",
	"a later volume, or the end of EPHEMERAL, gets copies": "laptop ship-ephemeral-first web 1; laptop ship-ephemeral-first blog 2; laptop node-dies blog 4",
	"files of a service outlast form down": "laptop up wiki-app 1; desktop down-up-fresh wiki-app 2; laptop up-dry-run wiki-app 3; laptop up-broken wiki-app 4; " +
		"laptop backup-on-node wiki-app 5; laptop delete wiki-app 6; desktop restore wiki-app 7",
	"a variable reaches the program": "laptop ship blog 1; desktop secret blog 2; laptop secret-then-restart blog 3; laptop ship-broken blog 4; laptop secret blog 5",
	"a disk that works again takes a restore": "desktop up shop-app 1; desktop restart shop-app 2 & laptop domain shop-app 3; laptop schedule shop-app 4 & desktop sleep shop-app 5 apart; " +
		"desktop node-dies shop-app 6; desktop sleep shop-app 7; desktop up-fresh shop-app 8; laptop node-dies shop-app 9; laptop delete shop-app 10; desktop undelete shop-app 11",
	"another app of the same name is refused after every way back": "laptop ship web 1; desktop refused-namesake web 2; laptop backup web 3; laptop namesake-and-back web 4; " +
		"laptop delete web 5; desktop undelete web 6; laptop refused-namesake web 7; laptop delete web 8; desktop restore web 9; desktop refused-namesake web 10",
	"--same-disk counts for one place": "laptop ship web 1; laptop refused-schedule web 2; laptop schedule web 3; desktop refused-schedule web 4; laptop backup web 5; " +
		"laptop delete web 6; desktop restore web 7; laptop move web 8; desktop reschedule web 9",
	"an order for one run is not repeated": "laptop up-alone notes-proxy 1; laptop up-tool notes-proxy 2; desktop up-shared notes-proxy 3; laptop up-renamed notes-proxy 4",
	"another project of the same name is refused after every way back": "laptop up shop-app 1; desktop refused-namesake-up shop-app 2; laptop backup shop-app 3; " +
		"laptop delete shop-app 4; desktop undelete shop-app 5; laptop refused-namesake-up shop-app 6; laptop delete shop-app 7; desktop restore shop-app 8; desktop refused-namesake-up shop-app 9",
	"a service that is renamed after an undo keeps its disk": "desktop up wiki-app 1; laptop up-broken wiki-app 2; desktop up-renamed-and-back wiki-app 3",
	"renamed volumes and services keep their data": "laptop up shop-app 1; laptop up-spare-volume shop-app 2; desktop rollback shop-app 3; desktop up-spare-volume shop-app 4; " +
		"laptop up-renamed-and-back shop-app 5; desktop up-spare-volume shop-app 6; laptop up wiki-app 7; desktop up-renamed-and-back wiki-app 8",
	"a conflict needs the owner's word": "laptop ship blog 1; laptop refused-conflict blog 2; laptop ship-keep-disk blog 3; desktop refused-conflict blog 4; " +
		"laptop give-up-index blog 5; ci replace-index blog 6; laptop rollback blog 7",
	"commits and failed rollbacks keep the rows": "laptop ship blog 1; laptop ship blog 2; desktop rollback-broken blog 3; laptop ship-broken blog 4; desktop commit-and-drop blog 5; " +
		"laptop add-volume blog 10; laptop rollback-broken blog 11; laptop node-dies blog 6; laptop up shop-app 7; laptop up shop-app 8; desktop rollback-broken shop-app 9",
	"an undone release can be paused": "laptop ship web 1; laptop ship-broken web 2; laptop pause-resume web 3",
	"a fence follows a service":       "laptop up-alone notes-proxy 1; laptop fence notes-proxy 2; laptop up-renamed notes-proxy 3; desktop up-shared notes-proxy 4",
	"a deleted app returns whole": "laptop ship web 1; laptop copies web 2; laptop job web 3; laptop domain web 4; laptop schedule web 5; " +
		"laptop hosts web 6; desktop certificate web 7; laptop delete web 8; desktop undelete web 9",
}

// TestModel plays sequences of verbs through the client and three whole nodes with fake VMs. After each
// step, guests and visitors must get what the model in model_test.go says.
func TestModel(t *testing.T) {
	if dir := os.Getenv(folderVariable); dir != "" {
		playHere(t, dir)
		return
	}
	r := &runner{downloads: prepareDownloads(t)}
	if text := os.Getenv(stepsVariable); text != "" {
		report, err := r.play(t, text)
		t.Log("\n" + report)
		if err != nil {
			t.Error(err)
		}
		return
	}
	t.Cleanup(func() {
		t.Logf("%d sequences, with %v of CPU each", r.played.Load(), time.Duration(r.cpu.Load()/max(1, r.played.Load())).Round(time.Millisecond))
	})
	for name, text := range crossings {
		t.Run(name, func(t *testing.T) { r.check(t, mustParse(t, text)) })
	}
	for _, o := range operations {
		t.Run(o.name, func(t *testing.T) {
			if os.Getenv(countVariable) == "" {
				testtier.NeedAll(t)
			}
			r.check(t, mustParse(t, beforeOperation+o.steps))
		})
	}
	first, count := readNumber(t, seedVariable, "1"), "2"
	if testtier.Slow() {
		count = "10"
	}
	for i := range readNumber(t, countVariable, count) {
		t.Run(fmt.Sprint("seed ", first+i), func(t *testing.T) { r.check(t, generate(first+i)) })
	}
}

func mustParse(t *testing.T, text string) sequence {
	s, err := parseSequence(text)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func readNumber(t *testing.T, variable, usual string) uint64 {
	n, err := strconv.ParseUint(cmp.Or(os.Getenv(variable), usual), 10, 64)
	if err != nil {
		t.Fatalf("%s: %v", variable, err)
	}
	return n
}

// runner gives each sequence a process, because libraries keep timers in global pools, which two synctest
// bubbles cannot share. A sequence that panics or hangs then shrinks like any other.
type runner struct {
	downloads   string
	played, cpu atomic.Int64
	hasShrunk   atomic.Bool // one fault may fail many sequences, so only the first shrinks
}

func (r *runner) check(t *testing.T, s sequence) {
	t.Parallel()
	report, err := r.play(t, s.String())
	if err == nil {
		return
	}
	if !testing.Short() && !r.hasShrunk.Swap(true) {
		s = shrink(s, func(s sequence) bool {
			shorter, err := r.play(t, s.String())
			if err != nil {
				report = shorter
			}
			return err != nil
		})
	}
	t.Errorf("%v\n%s\nto replay it: %s='%v' go test ./cmd/formd -run TestModel", err, report, stepsVariable, s)
}

// play plays the text of a sequence, or the situation of that name.
func (r *runner) play(t *testing.T, steps string) (report string, err error) {
	dir, err := os.MkdirTemp("/dev/shm", "model-") // in memory, because the nodes flush thousands of files
	if err != nil {
		dir = t.TempDir()
	}
	limit := 3 * time.Minute
	if testtier.Raced { // twenty nodes then compute for minutes, on a core that they share with other tests
		limit *= 5
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestModel$", "-test.timeout="+limit.String())
	cmd.Env = append(os.Environ(), folderVariable+"="+dir, downloadsVariable+"="+r.downloads, stepsVariable+"="+steps,
		"TMPDIR="+dir, "HOME="+dir, "GOMAXPROCS=1", "GOGC=400", "GORACE=halt_on_error=1 atexit_sleep_ms=0")
	output, err := cmd.CombinedOutput()
	if state := cmd.ProcessState; state != nil {
		r.played.Add(1)
		r.cpu.Add(int64(state.UserTime() + state.SystemTime()))
	}
	return strings.TrimSpace(string(output)), errors.Join(err, os.RemoveAll(dir))
}

// playHere plays one sequence in virtual time, and ends the process with the nodes still running.
func playHere(t *testing.T, dir string) {
	story, isSituation := situations[os.Getenv(stepsVariable)]
	if !isSituation {
		steps := mustParse(t, os.Getenv(stepsVariable))
		story.nodes, story.play = 3, func(s *situation) { s.must(s.play(steps)) }
	}
	gologshim.SetDefaultHandler(slog.DiscardHandler) // libp2p would log that each connection lacks keep-alives
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return nil, errors.New("the simulated network has no DNS")
	}}
	synctest.Test(t, func(*testing.T) {
		time.Sleep(time.Until(time.Date(2030, time.June, 1, 12, 0, 0, 0, time.UTC)))
		boottime.Simulate(time.Now().Add(-time.Hour))
		swarm, err := startSwarm(dir, os.Getenv(downloadsVariable), story.nodes)
		s := &situation{swarm: swarm, app: web}
		s.must(err)
		story.play(s)
		os.Exit(0)
	})
}
