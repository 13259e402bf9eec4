package runner

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/replicas/jobs/ledger"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testtier"
)

const beforeDue = "2027-06-01T02:28:00Z"

var nightly = appspec.Job{Cron: "30 2 * * *"}

func TestAJobAtHalfPastTwoRunsOnceOnBothDaysOnWhichTheClocksChange(t *testing.T) {
	testtier.NeedSlow(t)
	for start, want := range map[string]string{"2027-03-28T00:00:00Z": "01:00/0", "2027-10-31T00:00:00Z": "00:30/0"} {
		inSwarm(t, start, appspec.Job{Cron: "30 2 * * *", Zone: "Europe/Berlin"}, func(s *swarm) {
			s.bootVM(1, 1)
			s.runUntil("02:00:00")
			s.expect("started", s.listStarted(), want)
			s.expect("runs", s.listRuns(2), "succeeded")
			s.expectEvents("")
		})
	}
}

// Each case happens at each step of the start of a run, and while the run goes on.
func TestAJobRunsOnceInTheMinuteInWhichItsReplicaMoves(t *testing.T) {
	for name, c := range map[string]struct {
		happen   func(*swarm)
		survives bool
	}{
		"live move":         {func(s *swarm) { s.moveLive(0, 1) }, true},
		"restart of formd":  {func(s *swarm) { s.stopFormd(0); time.Sleep(9 * time.Second); s.startFormd(0) }, true},
		"stop and start":    {func(s *swarm) { s.stopVM(0, 0); time.Sleep(9 * time.Second); s.bootVM(1, 0) }, false},
		"rolling release":   {func(s *swarm) { s.bootVM(1, 1); s.stopVM(0, 0); time.Sleep(9 * time.Second); s.bootVM(0, 0) }, false},
		"takeover":          {func(s *swarm) { s.killNode(0); time.Sleep(9 * time.Second); s.bootVM(1, 0) }, false},
		"move to old clock": {func(s *swarm) { s.change(func() { s.nodes[1].skew = -20 * time.Second }); s.moveLive(0, 1) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			for delay := time.Duration(0); delay < 5*time.Second; delay += hop {
				inSwarm(t, "2027-06-01T02:29:50Z", nightly, func(s *swarm) {
					s.runUntil("02:29:59")
					time.Sleep(delay + 700*time.Millisecond)
					c.happen(s)
					s.runUntil("02:32:00")
					started, runs := s.listStarted(), s.listRuns(1)
					// A node may die between telling the witnesses and starting the command. Nobody can know that.
					isUnknown := name == "takeover" && started == "" && runs == "lost"
					if !isUnknown && (len(started) != len("02:30/0") || runs != "succeeded" && (c.survives || runs != "lost")) {
						t.Errorf("after %s: started %q, and the runs are %q", delay, started, runs)
					}
					if runs == "lost" {
						s.expectEvents(KindFailed)
					}
				})
			}
		})
	}
}

func TestNoDueTimeRunsTwiceUnderRandomFaults(t *testing.T) {
	seeds := uint64(6)
	if testtier.Many() {
		seeds = 300
	}
	for seed := range seeds {
		inSwarm(t, "2027-06-01T00:00:30Z", appspec.Job{Cron: "* * * * *"}, func(s *swarm) {
			random, host := rand.New(rand.NewPCG(seed, 0)), 0
			s.runUntil("00:00:45")
			for minute := 1; minute <= 15; minute++ {
				s.runUntil(fmt.Sprintf("00:%02d:58", minute-1))
				time.Sleep(time.Duration(random.IntN(6000)) * time.Millisecond)
				other := (host + 1 + random.IntN(2)) % 3
				switch random.IntN(5) {
				case 0:
					s.moveLive(host, other)
					host = other
				case 1:
					s.stopVM(host, 0)
					s.bootVM(other, 0)
					host = other
				case 2:
					at := random.IntN(3)
					s.stopFormd(at)
					time.Sleep(5 * time.Second)
					s.startFormd(at)
				case 3:
					s.change(func() { s.nodes[host].skew = time.Duration(random.IntN(10)-5) * time.Second })
				case 4: // two nodes believe that they lead
					s.bootVM(other, 1)
					s.change(func() { s.nodes[other].stale = []crdt.Claim{{Node: s.nodes[host].key}, s.claims[1]} })
					time.Sleep(20 * time.Second)
					s.change(func() { s.nodes[other].stale = nil })
					s.stopVM(other, 1)
				}
			}
			s.runUntil("00:15:50")
			due := map[int64]bool{}
			for _, r := range s.nodes[host].runner.readLedger(s.spec.ID, "j").Runs {
				if r.State != ledger.Withdrawn && (due[r.Due] || r.Missed > 0) {
					t.Errorf("seed %d: %+v", seed, r)
				}
				due[r.Due] = due[r.Due] || r.State != ledger.Withdrawn
			}
			if started := strings.Fields(s.listStarted()); len(started) != 15 {
				t.Errorf("seed %d: started %v; the runs are %s", seed, started, s.listRuns(host))
			}
		})
	}
}

func TestRivalsStartOneRun(t *testing.T) {
	inSwarm(t, beforeDue, nightly, func(s *swarm) {
		s.bootVM(1, 1)
		s.change(func() { s.nodes[1].stale = []crdt.Claim{{Node: s.nodes[0].key}, s.claims[1]} })
		s.runUntil("02:35:00")
		s.expect("runs", s.listRuns(2), "succeeded")
		if started := s.listStarted(); len(strings.Fields(started)) != 1 {
			t.Errorf("started %s", started)
		}
	})
}

func TestAPartitionFollowsTheContract(t *testing.T) {
	for contract, want := range map[string]string{appspec.PartitionKeep: "02:30/0 02:30/1", appspec.PartitionStopMinority: "02:30/1", appspec.PartitionFence: "02:30/1"} {
		inSwarm(t, beforeDue, nightly, func(s *swarm) {
			s.bootVM(1, 1)
			s.change(func() { s.spec.Partition, s.spec.Voters = contract, []stmt.Key{{1}, {2}, {3}} })
			s.runUntil("02:29:00")
			s.change(func() { s.nodes[0].side = 1 })
			s.runUntil("02:32:00")
			s.change(func() { s.nodes[0].side = 0 })
			s.runUntil("02:34:00")
			s.expect(contract, strings.Join(slices.Sorted(strings.FieldsSeq(s.listStarted())), " "), want)
		})
	}
}

func TestASilentWitnessOnlyDelaysARun(t *testing.T) {
	inSwarm(t, beforeDue, nightly, func(s *swarm) {
		s.runUntil("02:29:00")
		s.stopFormd(2)
		s.runUntil("02:30:25")
		s.expect("started early", s.listStarted(), "")
		s.runUntil("02:31:00")
		s.expect("started", s.listStarted(), "02:30/0")
	})
}

func TestAnOutageIsMadeUpForOnceAndReported(t *testing.T) {
	inSwarm(t, "2027-06-01T00:05:00Z", appspec.Job{Cron: "*/10 * * * *"}, func(s *swarm) {
		s.runUntil("00:11:00")
		s.change(func() { s.claims[0].Ready = false })
		s.runUntil("00:55:00")
		report, _ := s.nodes[0].runner.Report(s.t.Context(), s.spec.ID)
		s.expect("problem", report.Jobs[0].Problem, "is late by 4 runs: no replica is ready")
		s.expect("stats", fmt.Sprintf("%+v", s.nodes[0].runner.Stats()), "{Jobs:1 Failing:0 Late:1 FailedRuns:0 MissedRuns:0}")
		s.change(func() { s.claims[0].Ready = true })
		s.runUntil("00:56:00")
		s.expect("stats", fmt.Sprintf("%+v", s.nodes[0].runner.Stats()), "{Jobs:1 Failing:1 Late:0 FailedRuns:0 MissedRuns:3}")
		s.runUntil("01:01:00")
		s.expect("started", s.listStarted(), "00:10/0 00:55/0 01:00/0")
		s.expect("runs", s.listRuns(0), "succeeded succeeded+3 succeeded")
		s.expectEvents("job-late job-missed")
	})
}

func TestTimesThatTheOwnerDidNotWantAreNotMadeUpFor(t *testing.T) {
	for name, pause := range map[string]func(*appspec.Spec){
		"stopped": func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped },
		"held":    func(s *appspec.Spec) { s.HeldFor = []string{"KEY"} },
		"paused":  func(s *appspec.Spec) { s.JobsPaused = true },
		"another schedule": func(s *appspec.Spec) {
			s.Jobs = map[string]appspec.Job{"j": {Cron: "@yearly", Command: []string{"1s", "0"}}}
		},
	} {
		inSwarm(t, beforeDue, nightly, func(s *swarm) {
			before := s.spec
			s.runUntil("02:29:00")
			s.change(func() { pause(&s.spec) })
			s.runUntil("02:40:00")
			s.change(func() { s.spec = before })
			s.runUntil("02:42:00")
			s.expect(name, s.listStarted(), "")
			s.expectEvents("")
		})
	}
}

func TestClocksThatJumpRepeatNothingAndStopNothing(t *testing.T) {
	inSwarm(t, "2027-06-01T00:05:00Z", appspec.Job{Cron: "*/10 * * * *"}, func(s *swarm) {
		setSkew := func(d time.Duration) { s.change(func() { s.nodes[0].skew = d }) }
		s.runUntil("00:22:00")
		setSkew(-15 * time.Minute)
		s.runUntil("00:46:00")
		s.expect("after a step back", s.listStarted(), "00:10/0 00:20/0 00:45/0")
		setSkew(365 * 24 * time.Hour)
		s.runUntil("00:48:00")
		setSkew(0)
		s.runUntil("01:01:00")
		s.expect("after a wrong year", s.listStarted(), "00:10/0 00:20/0 00:45/0 00:46/0 00:50/0 01:00/0")
	})
}

func TestRunsNeverOverlapAndEndAtTheirLimit(t *testing.T) {
	inSwarm(t, "2027-06-01T00:09:00Z", appspec.Job{Cron: "*/10 * * * *", Command: []string{"1h", "0"}, Seconds: 22 * 60}, func(s *swarm) {
		s.runUntil("00:11:00")
		if _, err := s.nodes[0].runner.Start(s.t.Context(), s.spec.ID, "j"); err == nil || !strings.Contains(err.Error(), "goes on") {
			t.Errorf("a second run: %v", err)
		}
		s.runUntil("00:33:00")
		s.expect("started", s.listStarted(), "00:10/0 00:32/0")
		s.expect("runs", s.listRuns(0), "timed-out running+1")
		s.expectEvents("job-late job-failed job-missed")
	})
}

func TestScalingDownEndsOnlyTheRunOfTheRemovedReplica(t *testing.T) {
	inSwarm(t, beforeDue, appspec.Job{Cron: "30,32 2 * * *", Command: []string{"20s", "0"}}, func(s *swarm) {
		s.change(func() { s.claims[0].Ready = false })
		s.bootVM(1, 1)
		s.runUntil("02:30:10")
		s.change(func() { s.spec.Replicas, s.claims[0].Ready = 1, true })
		s.stopVM(1, 1)
		s.runUntil("02:33:00")
		s.expect("started", s.listStarted(), "02:30/1 02:32/0")
		s.expect("runs", s.listRuns(0), "lost succeeded")
	})
}

func TestAnUndoneReleaseKeepsItsOwnJobs(t *testing.T) {
	inSwarm(t, beforeDue, appspec.Job{Cron: "30 2 * * *", FromPack: true}, func(s *swarm) {
		s.runUntil("02:29:00")
		s.change(func() {
			before := s.spec
			before.Pack = "bafkreigh2akiscaildcqabsyg3dfr6chu3fgpregiymsck7e7aqa4s52zy"
			s.spec.Pack, s.claims[0].Pack = "next", before.Pack
			s.spec.Jobs = map[string]appspec.Job{"new": {Cron: "* * * * *", Command: []string{"1s", "0"}, FromPack: true}}
			if err := s.spec.SetFallback(&before, nil, time.Minute); err != nil {
				t.Error(err)
			}
		})
		s.runUntil("02:33:00")
		s.expect("started", s.listStarted(), "02:30/0")
	})
}

func TestAFormerHostKeepsTheOutputOfItsLastRuns(t *testing.T) {
	inSwarm(t, beforeDue, appspec.Job{Cron: "@yearly", Command: []string{"1s", "3"}}, func(s *swarm) {
		var last string
		for range ledger.MaxRuns + 3 {
			r, err := s.nodes[0].runner.Start(s.t.Context(), s.spec.ID, "j")
			last = r.ID
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(10 * time.Second)
		}
		s.moveLive(0, 1)
		s.runUntil("02:40:00")
		report, _ := s.nodes[1].runner.Report(s.t.Context(), s.spec.ID)
		s.expect("problem", report.Jobs[0].Problem, "has failed with exit code 3")
		out, err := s.nodes[0].runner.Output(s.t.Context(), s.spec.ID, last)
		s.expect("output", fmt.Sprint(string(out.Output), err), "output of "+last+"<nil>")
		files, err := os.ReadDir(filepath.Join(s.dir, "0", s.spec.ID))
		if len(report.Runs) != ledger.MaxRuns || len(files) != ledger.MaxRuns+1 {
			t.Errorf("%d runs and %d files (%v)", len(report.Runs), len(files), err)
		}
	})
}

func TestOnlyANodeWithAClaimIsBelieved(t *testing.T) {
	inSwarm(t, beforeDue, nightly, func(s *swarm) {
		ours, theirs := net.Pipe()
		lie := ledger.Run{ID: "a", Boot: "b", State: ledger.Succeeded, Due: s.now().Truncate(time.Minute).Unix() + 120}
		go writeMessage(ours, message{s.spec.ID, "j", ledger.Ledger{Runs: []ledger.Run{lie}}})
		if err := s.nodes[0].runner.Serve(s.t.Context(), s.nodes[2].key, theirs); err == nil {
			t.Error("the request was served")
		}
		s.runUntil("02:31:00")
		s.expect("started", s.listStarted(), "02:30/0")
	})
}

func TestTasksAndConfidentialInstancesRunNoJobs(t *testing.T) {
	jobs := map[string]appspec.Job{"j": nightly}
	for _, s := range []appspec.Spec{
		{Jobs: jobs, Env: map[string]string{"FORMATION_TASK": "run=a of=b created=1 secrets=0"}}, {
			Jobs:  jobs,
			Grant: &appspec.Grant{},
		},
	} {
		if HasJobs(&s) {
			t.Errorf("%+v has jobs", s)
		}
	}
}

func FuzzReadMessage(f *testing.F) {
	f.Fuzz(func(t *testing.T, text []byte) {
		m, err := readMessage(bytes.NewReader(text))
		if err != nil {
			return
		}
		l := ledger.Ledger{}.Merge(m.Ledger, []string{"s"})
		if !l.Equal(l.Merge(l, []string{"s"})) || len(l.Marks) > 1 || slices.ContainsFunc(l.Runs, func(r ledger.Run) bool { return !filepath.IsLocal(r.ID) }) {
			t.Errorf("%+v", l)
		}
	})
}

func TestARestoreThatNeverGetsItsDataHoldsNoJobBack(t *testing.T) {
	inSwarm(t, beforeDue, nightly, func(s *swarm) {
		s.change(func() { s.spec.Restores = map[int]appspec.Restore{0: {ID: "upload"}} })
		s.runUntil("02:31:00")
		if s.listStarted() == "" {
			t.Error("the job has not run")
		}
	})
}
