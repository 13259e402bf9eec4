package guest

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store/run"
)

func TestTheStatusOfASharedVM(t *testing.T) {
	ready, done := guestwire.Status{Phase: guestwire.PhaseReady, Started: true}, guestwire.Status{Phase: guestwire.PhaseReady, Started: true, Why: codes.Why{Code: codes.Completed}}
	crash := guestwire.Status{Phase: guestwire.PhaseUnhealthy, Started: true, Why: codes.Why{Code: codes.Exited}, Reason: "exited"}
	web := func(s guestwire.Status) serviceState {
		return serviceState{Service: &guestwire.Service{Name: "web", Config: guestwire.Config{Expose: []guestwire.Port{{Port: 80, Public: true}}}}, status: s}
	}
	worker := func(s guestwire.Status) serviceState {
		return serviceState{Service: &guestwire.Service{Name: "worker"}, status: s}
	}
	job := func(s guestwire.Status) serviceState {
		return serviceState{Service: &guestwire.Service{Name: "job", Job: true}, status: s}
	}
	waiting := serviceState{Service: &guestwire.Service{Name: "web"}, status: guestwire.Status{Phase: guestwire.PhaseStarting}, awaits: "worker"}
	stopped := serviceState{Service: &guestwire.Service{Name: "worker", Stopped: true}}
	for _, c := range []struct {
		all    []serviceState
		proven bool
		want   string
	}{
		{[]serviceState{web(ready), worker(ready), job(done)}, false, "ready  "},
		{[]serviceState{web(ready), stopped}, false, "ready  "},
		{[]serviceState{web(ready), job(ready)}, false, "starting starting job: it has not completed yet"},
		{[]serviceState{job(done)}, false, "ready completed "},
		{[]serviceState{waiting, worker(crash)}, false, "unhealthy exited worker: exited"},
		{[]serviceState{web(ready), worker(crash)}, false, "unhealthy exited worker: exited"},
		{[]serviceState{web(ready), worker(crash)}, true, "ready exited worker: exited"},
		{[]serviceState{web(crash), worker(ready)}, true, "unhealthy exited web: exited"},
		{[]serviceState{worker(crash), job(done)}, true, "unhealthy exited worker: exited"},
	} {
		s, _ := combineStatuses(c.all, c.proven)
		if got := fmt.Sprintf("%s %s %s", s.Phase, s.Why.Code, s.Reason); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

func TestAfterABootASharedVMWaitsForItsBackends(t *testing.T) {
	const starting, ready, crashed = guestwire.PhaseStarting, guestwire.PhaseReady, guestwire.PhaseUnhealthy
	for name, c := range map[string]struct {
		ports     []int
		dependsOn []run.Dependency
		timeLeft  time.Duration
		php, want []guestwire.Phase // of the second service in turn, and of the VM
	}{
		"it has a port":      {[]int{9000}, nil, time.Hour, []guestwire.Phase{starting, ready, starting}, []guestwire.Phase{starting, ready, ready}},
		"it is a dependency": {nil, []run.Dependency{{Service: "php"}}, time.Hour, []guestwire.Phase{starting, crashed}, []guestwire.Phase{starting, ready}},
		"it takes too long":  {[]int{9000}, nil, -time.Second, []guestwire.Phase{starting}, []guestwire.Phase{ready}},
		"it is a worker":     {nil, nil, time.Hour, []guestwire.Phase{starting}, []guestwire.Phase{ready}},
	} {
		web := &member{status: guestwire.Status{Phase: ready},
			Service: &guestwire.Service{Name: "web", DependsOn: c.dependsOn, Config: guestwire.Config{Expose: []guestwire.Port{{Port: 80, Public: true}}}}}
		php := &member{Service: &guestwire.Service{Name: "php", Config: guestwire.Config{ImagePorts: c.ports}}}
		g := &serviceGroup{vm: &agent{statuses: make(chan guestwire.Status, 1)}, members: []*member{php, web}, changed: make(chan struct{}),
			proven: true, bootEnds: time.Now().Add(c.timeLeft)}
		for step, phase := range c.php {
			g.setStatus(php, guestwire.Status{Phase: phase})
			if g.vm.cond.services.Phase != c.want[step] {
				t.Errorf("%s: in step %d the VM is %s, want %s", name, step, g.vm.cond.services.Phase, c.want[step])
			}
		}
	}
}

func TestPortsOfASharedVM(t *testing.T) {
	services := []guestwire.Service{
		{Name: "admin", Config: guestwire.Config{Expose: []guestwire.Port{{Port: 80}, {Port: 53, Proto: "udp"}, {Port: guestwire.MeshPort, Proto: "udp"}}}},
		{Name: "web", Config: guestwire.Config{Expose: []guestwire.Port{{Port: 80, Public: true}}}},
		{Name: "own", Own: true},
		{Name: "side", Network: "web"},
	}
	addresses := map[string]netip.Addr{}
	for i, s := range services {
		addresses[s.Name] = netip.AddrFrom4([4]byte{172, 16, 0, byte(i)})
	}
	got := fmt.Sprint(choosePortOwners(services, addresses, map[string][]int{"admin": {80, 9000}, "own": {80, 9000}, "side": {81, guestwire.GatePort}})[len(services):])
	const want = "[false 80 172.16.0.1:80 true 53 172.16.0.0:53 false 22 172.16.0.2:65025 false 65022 172.16.0.2:65025 false 9000 172.16.0.2:9000 false 81 172.16.0.1:81]"
	if got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestOneServiceMergesALocalFolder(t *testing.T) {
	service := func(user string) (s guestwire.Service) {
		s.Name, s.Config.Data.Views = user, []run.View{{Volume: "/media", ReadOnly: user == "reader"}}
		s.Config.User, s.Config.Data.Seeds = user, []run.Seed{{Volume: "/media"}}
		return s
	}
	var counts []int
	for _, s := range assignSeeds([]guestwire.Service{service("root"), service("reader"), service("app"), service("1001")}) {
		counts = append(counts, len(s.Config.Data.Seeds))
	}
	if !slices.Equal(counts, []int{0, 0, 1, 0}) {
		t.Errorf("the services have %v seeds; want it with the first writer other than root", counts)
	}
}

func FuzzGateRequest(f *testing.F) {
	f.Add(append(guestwire.GateRequest("web", 80), "GET /"...))
	f.Add([]byte("web 65536\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		r := bytes.NewReader(data)
		service, port, err := readGateRequest(r)
		if err != nil {
			return
		}
		if read := len(data) - r.Len(); read != bytes.IndexByte(data, '\n')+1 {
			t.Fatalf("it has read %d bytes of %q", read, data)
		}
		if s, p, err := readGateRequest(bytes.NewReader(guestwire.GateRequest(service, int(port)))); err != nil || s != service || p != port {
			t.Fatalf("%q, %d came back as %q, %d, %v", service, port, s, p, err)
		}
	})
}

func TestAServiceStopsAfterAllThatNeedIt(t *testing.T) {
	g := &serviceGroup{}
	for _, s := range []guestwire.Service{
		{Name: "db"}, {Name: "other"}, {Name: "api", Stopped: true, DependsOn: []run.Dependency{{Service: "db"}}}, {Name: "web", DependsOn: []run.Dependency{{Service: "api"}}},
	} {
		g.members = append(g.members, &member{Service: &s})
	}
	if got := g.listDependents(g.members[0]); !slices.Equal(got, g.members[2:]) {
		t.Errorf("db waits for %d services, want api and web", len(got))
	}
}
