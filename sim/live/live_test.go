package live

import (
	"errors"
	"flag"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/sim/des"
)

var hosts = flag.Int("live.hosts", 20, "how many hosts the tests for any number of them have")

// wallClock returns the real time, which keeps running in a bubble.
func wallClock(t testing.TB) time.Duration {
	var ts unix.Timespec
	must(t, unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts))
	return time.Duration(ts.Nano())
}

func cpuTime(t testing.TB) time.Duration {
	var u unix.Rusage
	must(t, unix.Getrusage(unix.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// swarm runs f on a swarm in a bubble, and ends it.
func swarm(t *testing.T, cfg Config, f func(t *testing.T, s *Swarm)) {
	began := wallClock(t)
	Run(t, cfg, func(t *testing.T, s *Swarm) {
		f(t, s)
		t.Logf("seed %d: %v of virtual time in %v", cfg.Seed, s.Now().Round(time.Second), (wallClock(t) - began).Round(10*time.Millisecond))
	})
	t.Logf("the swarm had shut down after %v", (wallClock(t) - began).Round(10*time.Millisecond))
}

func app(n int) appspec.Spec {
	return appspec.Spec{Name: "app", Replicas: 1, Pack: des.PackName(n), Phase: appspec.PhaseRunning}
}

// A node that knows three others finds the rest, and all agree.
func TestNodesMeetAndAgree(t *testing.T) {
	swarm(t, Config{Nodes: 12, Seed: 1}, func(t *testing.T, s *Swarm) {
		must(t, s.Start(100*time.Millisecond))
		took, ok := s.RunUntil(time.Minute, time.Second, func() bool { return len(s.Lonely(8)) == 0 && s.Converged() })
		if !ok {
			t.Fatalf("after %v: nodes %v have too few peers, converged = %v", took, s.Lonely(8), s.Converged())
		}
		t.Logf("all nodes had 8 peers and had converged after %v", took)
		id, err := s.Ship(7, app(1))
		must(t, err)
		took, ok = s.RunUntil(10*time.Second, 50*time.Millisecond, func() bool { return len(s.Lacking(id)) == 0 })
		if !ok {
			t.Fatalf("after %v, nodes %v still lack the shipped instance", took, s.Lacking(id))
		}
		t.Logf("all nodes had the shipped instance after %v", took)
		must(t, errors.Join(s.UnequalViews(), s.Unacknowledged()))
	})
}

// A partition lasts until its connections have died. Within 30 seconds of the heal, the halves
// reconnect and all hosts have all statements.
func TestHealedPartitionDelivers(t *testing.T) {
	testtier.NeedSlow(t)
	const within = 30 * time.Second
	n := *hosts
	if testtier.Raced {
		n = min(n, 10)
	}
	swarm(t, Config{Nodes: n, Seed: 2, Net: WAN(n, 2)}, func(t *testing.T, s *Swarm) {
		must(t, s.Start(50*time.Millisecond))
		if took, ok := s.RunUntil(time.Minute, time.Second, s.Converged); !ok {
			t.Fatalf("the nodes did not converge within %v", took)
		}
		logPhase(t, s, "all nodes converged")
		splits := []time.Duration{66 * time.Second, 3 * time.Minute}
		if testtier.Raced {
			splits = splits[:1]
		}
		for _, split := range splits {
			s.Partition(s.allNodes()[:n/2], s.allNodes()[n/2:])
			s.Run(split)
			apart := []string{ship(t, s, 0), ship(t, s, n-1)}
			s.Run(5 * time.Second)
			for _, id := range apart {
				if lack := len(s.Lacking(id)); lack < n/2 {
					t.Errorf("a statement crossed a partition of %v: only %d of %d nodes lack it", split, lack, n)
				}
			}
			logPhase(t, s, "split")
			s.Heal()
			healed := s.Now()
			delivered := func() bool {
				id := ship(t, s, int(s.Now()/time.Second)%n)
				s.Run(2 * time.Second)
				return len(s.Lacking(id)) == 0
			}
			took, ok := s.RunUntil(within, time.Second, delivered)
			if !ok {
				t.Fatalf("new statements do not reach all nodes %v after a partition of %v healed", took, split)
			}
			agreed, ok := s.RunUntil(within-took, time.Second, s.Converged)
			if !ok {
				t.Errorf("the nodes have not converged %v after a partition of %v healed", s.Now()-healed, split)
			}
			t.Logf("after a partition of %v, statements reached all %d nodes within %v, and the nodes converged after %v", split, n, took, took+agreed)
			logPhase(t, s, "healed")
		}
		must(t, errors.Join(s.UnequalViews(), s.Unacknowledged()))
	})
}

// A node that is killed, and one that loses power, come back with what they acknowledged, and learn
// what they missed.
func TestCrashedNodesComeBack(t *testing.T) {
	swarm(t, Config{Nodes: 6, Seed: 3}, func(t *testing.T, s *Swarm) {
		must(t, s.Start(50*time.Millisecond))
		if took, ok := s.RunUntil(time.Minute, time.Second, s.Converged); !ok {
			t.Fatalf("the nodes did not converge within %v", took)
		}
		for round := range 4 {
			i, machine := round%s.Nodes(), round%2 == 1
			own := ship(t, s, i)
			s.Crash(i, machine)
			missed := ship(t, s, 5)
			s.Run(40 * time.Second)
			must(t, s.Start(0, i))
			if lacking := s.Lacking(own); slices.Contains(lacking, i) {
				t.Errorf("node %d lost a statement that it had acknowledged (host crash = %v)", i, machine)
			}
			took, ok := s.RunUntil(30*time.Second, time.Second, func() bool {
				return len(s.Lacking(missed)) == 0 && len(s.Lacking(own)) == 0
			})
			if !ok {
				t.Errorf("node %d restarted %v ago, but statements are still missing; nodes %v lack the one shipped during the outage", i, took, s.Lacking(missed))
			}
		}
		if _, ok := s.RunUntil(30*time.Second, time.Second, s.Converged); !ok {
			t.Error("the nodes did not converge within 30 s")
		}
		if err := s.Unacknowledged(); err != nil {
			t.Error(err)
		}
	})
}

// Statements reach all nodes although 10 % of the packets are lost and some are duplicated.
func TestLossyNetworkDelivers(t *testing.T) {
	swarm(t, Config{Nodes: 10, Seed: 4, Net: NetConfig{Loss: 0.1, Duplicate: 0.05, Jitter: 1}}, func(t *testing.T, s *Swarm) {
		must(t, s.Start(50*time.Millisecond))
		if took, ok := s.RunUntil(2*time.Minute, time.Second, s.Converged); !ok {
			t.Fatalf("the nodes did not converge within %v", took)
		}
		for k := range 10 {
			id := ship(t, s, k%s.Nodes())
			took, ok := s.RunUntil(10*time.Second, 50*time.Millisecond, func() bool { return len(s.Lacking(id)) == 0 })
			if !ok {
				t.Errorf("after %v, nodes %v still lack a statement", took, s.Lacking(id))
			}
		}
		if lost := s.Traffic().Lost; lost == 0 {
			t.Error("no packet was lost")
		}
	})
}

func ship(t *testing.T, s *Swarm, at int) string {
	t.Helper()
	id, err := s.Ship(at, app(1))
	must(t, err)
	return id
}

func logPhase(t *testing.T, s *Swarm, what string) {
	tr := s.Traffic()
	t.Logf("%v: %s; %v of processor time, %d packets, %d MB", s.Now().Round(time.Second), what, cpuTime(t).Round(10*time.Millisecond), tr.Packets, tr.Bytes>>20)
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
