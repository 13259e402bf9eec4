package ingress

import (
	"bufio"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
)

// Reasons for refusing a client, as used in metric labels.
const (
	refusedConns      = "connections"        // the total limit is reached
	refusedConnsOfOne = "connections_of_one" // the client's limit is reached
	refusedRequests   = "requests"
	refusedFlows      = "flows"
	refusedFlowsOfOne = "flows_of_one"
	refusedSite       = "site" // unknown site
)

// RefusedName is the metric label for [CertStats.Refused].
const RefusedName = "name"

// Protocols of clients, as used in metric labels.
const (
	kindHTTP = "http"
	kindTCP  = "tcp"
	kindUDP  = "udp"
)

// Classes of requests without a complete response.
const (
	classNone   = "none"   // the client left before the response began
	classBroken = "broken" // the replica or the client ended it half-way
)

// Stats contains counters since the start, and what is open. Clients and owners cannot add keys.
type Stats struct {
	// Requests counts HTTP requests for known sites by status class, such as "2xx". "broken" counts
	// responses that ended half-way, and "none" requests whose client left before the response.
	Requests map[string]uint64
	Repeated uint64            // retries of requests on another replica
	Failed   map[string]uint64 // not served by any replica: "http" requests, "tcp" connections, "udp" flows
	Refused  map[string]uint64 // by reason
	Sites    int               // sites that are served
	Ports    int               // plain ports that are open
	Shut     int               // wanted plain ports that are not open
	Open     map[string]int    // "http" and "tcp" connections, "udp" flows
}

// counters is the source of Stats. It is safe for concurrent use.
type counters struct {
	repeated  atomic.Uint64
	ports     atomic.Int64
	onRefusal func(reason, instance string)

	mu       sync.Mutex
	requests map[string]uint64
	failed   map[string]uint64
	refused  map[string]uint64
	open     map[string]int
}

// newCounters starts every label at zero, so that no metric appears late.
func newCounters() *counters {
	zero := func(words ...string) map[string]uint64 {
		out := map[string]uint64{}
		for _, w := range words {
			out[w] = 0
		}
		return out
	}
	return &counters{
		requests: zero("1xx", "2xx", "3xx", "4xx", "5xx", classBroken, classNone),
		failed:   zero(kindHTTP, kindTCP, kindUDP),
		refused:  zero(refusedConns, refusedConnsOfOne, refusedRequests, refusedFlows, refusedFlowsOfOne, refusedSite),
		open:     map[string]int{kindHTTP: 0, kindTCP: 0, kindUDP: 0},
	}
}

func (c *counters) countRefusal(reason string) { c.countRefusalAt(reason, "") }

func (c *counters) countRefusalAt(reason, instance string) {
	c.onRefusal(reason, instance)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refused[reason]++
}

func (c *counters) countFailure(kind string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.failed[kind]++
}

func (c *counters) addOpen(kind string, by int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.open[kind] += by
}

// countResponse counts a request by its status (0: no response). whole is false if it broke off.
func (c *counters) countResponse(status int, whole bool) {
	class := classNone
	switch {
	case !whole:
		class = classBroken
	case status != 0:
		class = strconv.Itoa(min(status/100, 5)) + "xx" // a replica may send a status up to 999
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests[class]++
}

// Stats returns a snapshot of the counters.
func (g *Ingress) Stats() Stats {
	g.mu.Lock()
	sites, wanted := len(g.sites)+len(g.guests), len(g.ports)
	g.mu.Unlock()
	c := g.stats
	c.mu.Lock()
	defer c.mu.Unlock()
	open := int(c.ports.Load())
	return Stats{Requests: maps.Clone(c.requests), Repeated: c.repeated.Load(), Failed: maps.Clone(c.failed), Refused: maps.Clone(c.refused),
		Sites: sites, Ports: open, Shut: max(wanted-open, 0), Open: maps.Clone(c.open)}
}

// Sites returns the sorted names of the served sites, without those that are passed through.
func (g *Ingress) Sites() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Sorted(maps.Keys(g.hosts))
}

// statusWriter notes the status and the size of a response.
type statusWriter struct {
	http.ResponseWriter
	status int   // 0: none yet
	bytes  int64 // of the body
}

// WriteHeader does not record a 1xx status, because the final status follows it.
func (w *statusWriter) WriteHeader(status int) {
	if w.status == 0 && status >= 200 {
		w.status = status
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *statusWriter) Write(p []byte) (int, error) {
	if w.status == 0 {
		w.status = http.StatusOK
	}
	n, err := w.ResponseWriter.Write(p)
	w.bytes += int64(n)
	return n, err
}

// Hijack is called by http.ResponseController when the protocol is switched.
func (w *statusWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	c, rw, err := http.NewResponseController(w.ResponseWriter).Hijack()
	if err == nil {
		w.status = http.StatusSwitchingProtocols
	}
	return c, rw, err
}

// Unwrap is called by http.ResponseController.
func (w *statusWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
