package e2bserver

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/sandbox"
	"github.com/formthefog/formation/fogvm/guestwire/sandboxwire"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/store/run"
)

const (
	defaultTimeout = 5 * time.Minute
	// envdVersion tells the SDK which features of E2B's guest program it may use.
	envdVersion = "0.6.2"
	// replicateKey in a sandbox's metadata asks for copies, for which the protocol has no option.
	replicateKey = "formation.replicate"
	allTraffic   = "0.0.0.0/0"
)

// controlRoutes need the key. Earlier versions of the SDK create and connect without /v2.
var controlRoutes = map[string]handler{
	"POST /sandboxes":                 withBody(createSandbox),
	"POST /v2/sandboxes":              withBody(createSandbox),
	"POST /sandboxes/{id}/connect":    withBody(connectSandbox),
	"POST /v2/sandboxes/{id}/connect": withBody(connectSandbox),
	"GET /v2/sandboxes":               listSandboxes,
	"GET /sandboxes/{id}":             func(r *request) error { return r.answer(http.StatusOK, r.server.describe(r.box), nil) },
	"DELETE /sandboxes/{id}":          func(r *request) error { return r.answer(http.StatusNoContent, nil, r.box.Kill(r.ctx, r.c)) },
	"POST /sandboxes/{id}/timeout": withBody(func(r *request, b timeoutOption) error {
		timeout, err := b.toDuration()
		if err == nil {
			err = r.box.SetTimeout(r.ctx, r.c, timeout)
		}
		return r.answer(http.StatusNoContent, nil, err)
	}),
	"POST /sandboxes/{id}/pause": withBody(func(r *request, b struct{ Memory *bool }) error {
		return r.answer(http.StatusNoContent, nil, r.box.Pause(r.ctx, r.c, !isFalse(b.Memory)))
	}),
	"PUT /sandboxes/{id}/network": withBody(func(r *request, b struct {
		egressOptions
		Internet *bool `json:"allow_internet_access"`
	}) error {
		list, err := b.toEgress(b.Internet)
		if err == nil {
			err = r.box.SetEgress(r.ctx, r.c, r.server.cfg.Pool.Limit(list))
		}
		return r.answer(http.StatusNoContent, nil, err)
	}),
}

func isFalse(option *bool) bool { return option != nil && !*option }

type timeoutOption struct{ Timeout *int64 }

func (o timeoutOption) toDuration() (time.Duration, error) {
	if o.Timeout == nil {
		return defaultTimeout, nil
	} else if *o.Timeout < 0 || *o.Timeout > fence.MaxLifetime {
		return 0, sandboxwire.Invalid.Errorf("timeout: %d is not between 0 and %d seconds", *o.Timeout, fence.MaxLifetime)
	}
	return time.Duration(*o.Timeout) * time.Second, nil
}

type egressOptions struct{ AllowOut, DenyOut []string }

// toEgress never allows more than the options do. A fence has no exceptions, so allowOut denies everything else.
func (o egressOptions) toEgress(internet *bool) (fence.Egress, error) {
	for _, entry := range o.DenyOut {
		if entry != allTraffic && entry != "::/0" {
			return fence.None, sandboxwire.Invalid.Errorf("denyOut: %.80q cannot be denied alone; list in allowOut what the sandbox may reach", entry)
		}
	}
	switch {
	case slices.Contains(o.AllowOut, allTraffic), o.AllowOut == nil && len(o.DenyOut) == 0 && !isFalse(internet):
		return fence.Any, nil
	case len(o.AllowOut) == 0:
		return fence.None, nil
	}
	list, err := fence.ParseEgress(strings.Join(o.AllowOut, ","))
	if slices.Contains(o.AllowOut, "*") || err == nil && list == fence.Any {
		err = errors.New("to allow everything, write " + allTraffic)
	}
	if err != nil {
		return fence.None, sandboxwire.Invalid.Errorf("allowOut: %v", err)
	}
	return list, nil
}

type createOptions struct {
	timeoutOption
	TemplateID        string
	Metadata, EnvVars map[string]string
	Internet          *bool `json:"allow_internet_access"`
	Network           struct {
		egressOptions
		AllowPublicTraffic *bool
	}
	Secure          bool // every sandbox demands its token
	AutoPause       bool
	AutoPauseMemory *bool
	AutoResume      struct{ Enabled bool }
}

func (o createOptions) toRequest() (r sandbox.Request, err error) {
	r.Env, r.Record = o.EnvVars, sandbox.Record{
		Template: cmp.Or(o.TemplateID, sandbox.DefaultTemplate), Metadata: o.Metadata, PrivatePorts: isFalse(o.Network.AllowPublicTraffic),
		AutoPause: o.AutoPause, DropMemory: isFalse(o.AutoPauseMemory), AutoResume: o.AutoResume.Enabled,
	}
	for key, value := range o.Metadata {
		if key == replicateKey {
			r.Replicate, err = run.ParseReplication(value)
		} else if strings.HasPrefix(key, "formation.") {
			err = errors.New("the only such key is " + replicateKey)
		}
		if err != nil {
			return r, sandboxwire.Invalid.Errorf("metadata %.80q: %v", key, err)
		}
	}
	if r.Timeout, err = o.toDuration(); err == nil {
		r.Egress, err = o.Network.toEgress(o.Internet)
	}
	return r, cmp.Or(err, checkVariables(o.EnvVars))
}

func checkVariables(env map[string]string) error {
	const maxVariable = 128<<10 - 2 // Linux starts no program with a longer one
	for name, value := range env {
		if name == "" || strings.ContainsAny(name, "=\x00") || strings.Contains(value, "\x00") || len(name)+len(value) > maxVariable {
			return sandboxwire.Invalid.Errorf("the variable %.80q needs a name without =, no zero byte, and less than 128 KiB", name)
		}
	}
	return nil
}

func createSandbox(r *request, o createOptions) error {
	wanted, err := o.toRequest()
	if err == nil {
		r.box, err = r.server.cfg.Pool.Create(r.ctx, r.c, wanted)
	}
	return r.answer(http.StatusCreated, r.server.describe(r.box), err)
}

func connectSandbox(r *request, o timeoutOption) error {
	timeout, err := o.toDuration()
	if err == nil {
		err = r.server.cfg.Pool.Connect(r.ctx, r.c, &r.box, timeout)
	}
	return r.answer(http.StatusOK, r.server.describe(r.box), err)
}

func stateOf(b sandbox.Sandbox) string {
	if b.IsPaused() {
		return "paused"
	}
	return "running"
}

// describe returns the fields of all answers about a sandbox.
func (s *Server) describe(b sandbox.Sandbox) object {
	network, onTimeout, metadata := object{"allowPublicTraffic": !b.PrivatePorts}, "kill", map[string]string{}
	if list := b.Reach(); list != fence.Any {
		network["denyOut"] = []string{allTraffic}
		if list != fence.None {
			network["allowOut"] = strings.Split(string(list), ",")
		}
	}
	maps.Copy(metadata, b.Metadata)
	if b.AutoPause {
		onTimeout = "pause"
	}
	return object{
		"sandboxID": b.ID, "templateID": b.Template, "clientID": "formation", "metadata": metadata, "state": stateOf(b),
		"startedAt": b.Started, "endAt": cmp.Or(b.End(), b.Started.Add(fence.MaxLifetime*time.Second)).UTC(),
		"cpuCount": b.VCPU, "memoryMB": b.MemoryBytes >> 20, "diskSizeMB": b.DiskBytes >> 20,
		"allowInternetAccess": b.Reach() != fence.None, "network": network, "lifecycle": object{"onTimeout": onTimeout, "autoResume": b.AutoResume},
		"envdVersion": envdVersion, "envdAccessToken": s.makeToken(envdToken, b.ID), "trafficAccessToken": s.makeToken(trafficToken, b.ID),
		"domain": fmt.Sprintf("%s.localhost:%d", s.makeToken(hostToken, b.ID), s.cfg.Listener.Addr().(*net.TCPAddr).Port),
	}
}

// makeFilter returns the test of a list's query.
func makeFilter(q url.Values) (func(sandbox.Sandbox) bool, error) {
	after, err := time.Parse(time.RFC3339, cmp.Or(q.Get("startedAfter"), "1970-01-01T00:00:00Z"))
	pairs, badPairs := url.ParseQuery(q.Get("metadata"))
	metadata := map[string]string{}
	for escaped := range pairs { // the SDK escapes twice
		key, badKey := url.PathUnescape(escaped)
		value, badValue := url.PathUnescape(pairs.Get(escaped))
		metadata[key], err = value, cmp.Or(err, badKey, badValue)
	}
	states := strings.Split(cmp.Or(strings.Join(q["state"], ","), "running,paused"), ",")
	if slices.ContainsFunc(states, func(s string) bool { return s != "running" && s != "paused" }) {
		err = errors.New("a state is running or paused")
	}
	return func(b sandbox.Sandbox) bool {
		for key, value := range metadata {
			if has, ok := b.Metadata[key]; !ok || has != value {
				return false
			}
		}
		return slices.Contains(states, stateOf(b)) && !b.Started.Before(after) && cmp.Or(q.Get("template"), b.Template) == b.Template
	}, cmp.Or(err, badPairs)
}

func listSandboxes(r *request) error {
	q, err := r.checkQuery("metadata", "state", "startedAfter", "template", "order", "limit", "nextToken")
	if err != nil {
		return err
	}
	limit, badLimit := strconv.Atoi(cmp.Or(q.Get("limit"), "100"))
	direction := map[string]int{"": -1, "desc": -1, "asc": 1}[q.Get("order")]
	matches, err := makeFilter(q)
	if err != nil || badLimit != nil || limit < 1 || direction == 0 {
		return sandboxwire.Invalid.Errorf("the list's query is invalid: %.200v", cmp.Or(err, errors.New("limit must be positive, and order asc or desc")))
	}
	// A position stays valid when sandboxes come and go between two pages.
	position := func(b sandbox.Sandbox) string { return fmt.Sprintf("%015d%s", b.Started.UnixMilli(), b.ID) }
	all, err := sandbox.List(r.ctx, r.c)
	slices.SortFunc(all, func(a, b sandbox.Sandbox) int { return direction * cmp.Compare(position(a), position(b)) })
	page := []object{}
	for _, b := range all {
		if from := q.Get("nextToken"); !matches(b) || from != "" && direction*cmp.Compare(position(b), from) < 0 {
			continue
		} else if len(page) == limit {
			r.w.Header().Set("X-Next-Token", position(b))
			break
		}
		page = append(page, r.server.describe(b))
	}
	return r.answer(http.StatusOK, page, err)
}
