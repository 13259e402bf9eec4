package api

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// The keys of the callers. The instance belongs to ownerKey.
var ownerKey, limitedKey, delegateKey, laptopKey = stmt.KeyOf(key(1)), stmt.KeyOf(key(11)), stmt.KeyOf(key(12)), stmt.KeyOf(key(13))

// scopedKeys are limited keys by their scopes. The instance is called hello.
var scopedKeys = map[string]stmt.Key{}

func init() {
	for i, may := range []string{"read", "deploy:hello", "deploy:other", "shell:hello", "shell:other", "all", "future:hello"} {
		scopedKeys[may] = stmt.KeyOf(key(byte(20 + i)))
		everyCaller[may] = Caller{Peer: "p", Owner: ownerKey, Device: scopedKeys[may]}
	}
}

const everyLimitedKey = " limited delegate laptop read deploy:hello deploy:other shell:hello shell:other all future:hello"

var everyCaller = map[string]Caller{
	"web":      {},
	"socket":   {Local: true},
	"node":     {Peer: "p", Node: true},
	"expired":  {Peer: "p"}, // a client whose session has ended
	"stranger": {Peer: "p", Owner: stmt.KeyOf(key(2))},
	"owner":    {Peer: "p", Owner: ownerKey},
	"limited":  {Peer: "p", Owner: ownerKey, Device: limitedKey},
	"delegate": {Peer: "p", Owner: ownerKey, Device: delegateKey},
	"laptop":   {Peer: "p", Owner: ownerKey, Device: laptopKey}, // a limited key on the mesh
}

// admitted lists the callers of each rule, for a request that names the instance. A stranger may
// also use a rule of its own sessions where the request names none.
var admitted = map[access]string{
	public:        "web socket node expired stranger owner" + everyLimitedKey,
	member:        "socket node expired stranger owner" + everyLimitedKey,
	nodes:         "node",
	local:         "socket",
	localOrReader: "socket stranger owner" + everyLimitedKey,
	accountant:    "socket stranger owner limited delegate laptop read all",
	shipper:       "socket stranger owner delegate deploy:hello all",
	anyKey:        "owner" + everyLimitedKey,
	reader:        "owner limited delegate laptop read deploy:hello shell:hello all",
	watcher:       "socket owner limited delegate laptop read deploy:hello shell:hello all",
	deployer:      "owner delegate deploy:hello all",
	ports:         "owner laptop shell:hello all",
	commands:      "owner shell:hello all",
	keyGiver:      "owner",
	owner:         "owner all",
}

func isAdmitted(t *testing.T, what string, rule access, caller string) bool {
	t.Helper()
	if admitted[rule] == "" {
		t.Fatalf("%s has no known access rule", what)
	}
	return slices.Contains(strings.Fields(admitted[rule]), caller)
}

// createWithDevices creates the instance and the limited keys of everyCaller.
func (f *fake) createWithDevices() string {
	f.t.Helper()
	a, id := f.create(key(1))
	submit := func(raws [][]byte, err error) {
		f.t.Helper()
		if err == nil {
			_, err = f.Submit(f.t.Context(), raws...)
		}
		if err != nil {
			f.t.Fatal(err)
		}
	}
	for _, d := range []crdt.Device{{Key: limitedKey}, {Key: delegateKey}, {Key: laptopKey, MeshKey: stmt.Key{1}}} {
		submit(a.SetDevice(d))
	}
	submit(a.Set(id, func(s *appspec.Spec) { s.Name, s.Delegates = "hello", []stmt.Key{delegateKey} }))
	for may, k := range scopedKeys {
		submit(a.SetDevice(crdt.Device{Key: k, May: crdt.Scopes(may), MeshKey: k}))
	}
	return id
}

func TestEveryRouteAppliesItsRuleToEveryCaller(t *testing.T) {
	for name, c := range everyCaller {
		f, _, url := serve(t, c)
		f.uses = make(chan Use, 1)
		id := f.createWithDevices()
		for _, r := range (&server{}).routes() {
			what, named := r.method+" "+r.path, strings.Contains(r.path, "{id}")
			want := isAdmitted(t, what, r.access, name) || name == "stranger" && r.access >= anyKey && !named
			if r.access == reader && !named && strings.Contains(name, ":") { // a list of all instances
				want = false
			}
			path := strings.NewReplacer("{id}", id, "{cid}", "none", "{key}", "none").Replace(r.path)
			req, err := http.NewRequest(r.method, url+path, strings.NewReader("{"))
			if err != nil {
				t.Fatal(err)
			}
			res, err := http.DefaultClient.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			res.Body.Close()
			if got := res.StatusCode != http.StatusForbidden; got != want {
				t.Errorf("%s as %s: %s", what, name, res.Status)
			}
			// Statements carry their own signatures, and a pack or a key does nothing until one names it.
			if want && !c.Device.IsZero() && name != "all" && r.access != commands && r.method != "GET" && r.path != "/v1/statements" && r.access != shipper {
				t.Errorf("%s lets the %s key change something", what, name)
			}
			if recorded := len(f.uses) > 0; recorded != (r.access == owner && named) {
				t.Errorf("%s as %s: recorded is %v", what, name, recorded)
			}
			if len(f.uses) > 0 {
				if u := <-f.uses; u.Caller != c || u.Instance.ID != id || u.Refused == want {
					t.Errorf("%s as %s is recorded as %+v", what, name, u)
				}
			}
		}
	}
}

func TestTheWebAddressHasOnlyHealthAndCounts(t *testing.T) {
	var open []string
	for _, r := range (&server{}).routes() {
		if r.access.checkCaller(everyCaller["web"]) == nil {
			open = append(open, r.path)
		}
	}
	if want := []string{"/v1/openapi.yaml", "/v1/health", "/v1/status"}; !slices.Equal(open, want) {
		t.Errorf("any local user can read %q, want %q", open, want)
	}
}

func TestEveryStreamAppliesItsRuleToEveryCaller(t *testing.T) {
	f, _, _ := serve(t, Caller{})
	id := f.createWithDevices()
	spec, _ := f.View().Instance(id)
	for name, c := range everyCaller {
		for proto, rule := range streamRules {
			err := CheckStream(proto, c, f.View(), &spec)
			if want := isAdmitted(t, proto, rule, name); (err == nil) != want || !want && ExitCode(err) != ExitNotAllowed {
				t.Errorf("%s as %s: %v", proto, name, err)
			}
		}
		if err := CheckStream("new/1", c, f.View(), &spec); ExitCode(err) != ExitNotAllowed {
			t.Errorf("a protocol without a rule, as %s: %v", name, err)
		}
	}
}

// Version bac285a6 refuses a reply with any other field.
func TestAStreamReplyCarriesItsHintInTheText(t *testing.T) {
	reply := ReplyOf(Problemf(ExitNotAllowed, "no").WithHint("ask"))
	var line strings.Builder
	if err := WriteHeader(&line, reply); err != nil || !strings.HasPrefix(line.String(), `{"ok":false,"error":"no\nhint: ask","exit":5}`) {
		t.Errorf("the reply is %s (%v)", &line, err)
	}
	if p := asProblem(reply.Err()); p.Detail != "no" || p.Hint != "ask" || p.Exit != ExitNotAllowed {
		t.Errorf("the reply is read as %+v", p)
	}
}

func TestARefusedKeyIsToldWhichScopeItLacks(t *testing.T) {
	f, _, _ := serve(t, Caller{})
	id := f.createWithDevices()
	spec, _ := f.View().Instance(id)
	for caller, want := range map[string]string{"limited": "--may read,shell:hello", "deploy:hello": "--may deploy:hello,shell:hello"} {
		if p := asProblem(CheckStream(ProtoExec, everyCaller[caller], f.View(), &spec)); !strings.HasSuffix(p.Hint, want) {
			t.Errorf("%s gets the hint %q", caller, p.Hint)
		}
	}
}

func TestAKeySeesTheEventsOfTheInstancesThatItMayRead(t *testing.T) {
	f, _, _ := serve(t, Caller{})
	f.createWithDevices()
	for name, c := range everyCaller {
		if c.Owner == ownerKey && c.MayRead(f.View(), "hello") != isAdmitted(t, "events", reader, name) {
			t.Errorf("%s: MayRead differs from the rule for logs", name)
		}
	}
}
