package guest

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/store/run"
)

func TestTheStatusOfASharedVM(t *testing.T) {
	ready, done := Status{Phase: PhaseReady, Started: true}, Status{Phase: PhaseReady, Started: true, Why: codes.Why{Code: codes.Completed}}
	crash := Status{Phase: PhaseUnhealthy, Started: true, Why: codes.Why{Code: codes.Exited}, Reason: "exited"}
	web := func(s Status) serviceState {
		return serviceState{Service: &Service{Name: "web", Config: Config{Expose: []Port{{Port: 80, Public: true}}}}, status: s}
	}
	worker := func(s Status) serviceState { return serviceState{Service: &Service{Name: "worker"}, status: s} }
	job := func(s Status) serviceState { return serviceState{Service: &Service{Name: "job", Job: true}, status: s} }
	waiting := serviceState{Service: &Service{Name: "web"}, status: Status{Phase: PhaseStarting}, awaits: "worker"}
	stopped := serviceState{Service: &Service{Name: "worker", Stopped: true}}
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

func TestEachServiceGetsOnlyItsSecrets(t *testing.T) {
	parts, err := run.PackVariables(map[string]string{"A": "web", run.ServiceVariable("worker", "A"): "worker", run.ServiceVariable("worker2", "B"): "other"}, 4096)
	check(t, err)
	all := []Secret{
		{Name: run.VariablesSecret(0), Value: parts[0], Env: true},
		{Name: "key", Value: []byte("web")}, {Name: run.ServiceSecret("worker", "key"), Value: []byte("worker")},
	}
	for service, want := range map[string]string{"web": "[A=web] key=web", "worker": "[A=worker] key=worker", "cron": "[]"} {
		secrets, err := SecretsOfService(all, service, service == "web", []string{"key"})
		check(t, err)
		var store secretStore
		check(t, store.replaceAll(secrets))
		got := fmt.Sprint(store.envVariables())
		for _, s := range store.secrets {
			got += fmt.Sprintf(" %s=%s", s.Name, s.Value)
		}
		if got != want {
			t.Errorf("%s gets %s, want %s", service, got, want)
		}
	}
}

func TestPortsOfASharedVM(t *testing.T) {
	services := []Service{
		{Name: "admin", Config: Config{Expose: []Port{{Port: 80}, {Port: 53, Proto: "udp"}, {Port: MeshPort, Proto: "udp"}}}},
		{Name: "web", Config: Config{Expose: []Port{{Port: 80, Public: true}}}},
		{Name: "own", Own: true},
		{Name: "side", Network: "web"},
	}
	addresses := map[string]netip.Addr{}
	for i, s := range services {
		addresses[s.Name] = netip.AddrFrom4([4]byte{172, 16, 0, byte(i)})
	}
	got := fmt.Sprint(choosePortOwners(services, addresses, map[string][]int{"admin": {80, 9000}, "own": {80, 9000}, "side": {81, GatePort}})[len(services):])
	const want = "[false 80 172.16.0.1:80 true 53 172.16.0.0:53 false 22 172.16.0.2:65025 false 65022 172.16.0.2:65025 false 9000 172.16.0.2:9000 false 81 172.16.0.1:81]"
	if got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestServiceAddressesStayWhenOthersJoin(t *testing.T) {
	mesh := netip.MustParsePrefix("10.128.0.0/9")
	alone, both := ServiceAddresses(mesh, "id", 0, []string{"web"}), ServiceAddresses(mesh, "id", 0, []string{"a", "web"})
	if alone[0] != both[1] || both[0] == both[1] || alone[0] == ServiceAddresses(mesh, "id", 1, []string{"web"})[0] || !alone[0].IsPrivate() {
		t.Errorf("alone %v, beside another %v", alone, both)
	}
	if mesh = netip.MustParsePrefix("172.16.0.0/12"); mesh.Contains(ServiceAddresses(mesh, "id", 0, []string{"web"})[0]) {
		t.Error("a service has an address of the mesh")
	}
}

func TestOneServiceMergesALocalFolder(t *testing.T) {
	service := func(user string) (s Service) {
		s.Name, s.Config.Data.Views = user, []run.View{{Place: run.Place{Volume: "/media"}, ReadOnly: user == "reader"}}
		s.Config.User, s.Config.Data.Seeds = user, []run.Seed{{Place: run.Place{Volume: "/media"}}}
		return s
	}
	var counts []int
	for _, s := range assignSeeds([]Service{service("root"), service("reader"), service("app"), service("1001")}) {
		counts = append(counts, len(s.Config.Data.Seeds))
	}
	if !slices.Equal(counts, []int{0, 0, 1, 0}) {
		t.Errorf("the services have %v seeds; want it with the first writer other than root", counts)
	}
}

func TestLinesOfServicesDoNotMix(t *testing.T) {
	out := newOutputBuffer(1 << 20)
	a, b := &linePrefixer{prefix: "a | ", out: out}, &linePrefixer{prefix: "b | ", out: out}
	long := strings.Repeat("x", maxPrefixedLine)
	fmt.Fprint(a, "one\ntw")
	fmt.Fprint(b, long+"y\n\n")
	fmt.Fprint(a, "o\nend")
	a.flush()
	if got, want := string(out.buf), "a | one\nb | "+long+"\nb | y\nb | \na | two\na | end\n"; got != want {
		t.Errorf("got %q", strings.ReplaceAll(got, long, "LONG"))
	}
}

func FuzzGateRequest(f *testing.F) {
	f.Add(append(GateRequest("web", 80), "GET /"...))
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
		if s, p, err := readGateRequest(bytes.NewReader(GateRequest(service, int(port)))); err != nil || s != service || p != port {
			t.Fatalf("%q, %d came back as %q, %d, %v", service, port, s, p, err)
		}
	})
}
