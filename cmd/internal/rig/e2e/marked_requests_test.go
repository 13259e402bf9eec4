//go:build e2e

package e2e

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ipfs/go-cid"
	"go.yaml.in/yaml/v4"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/crdt/variable"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/lists"
)

// readingRequests has a request for each route of the API: its query, or its body. Each asks for as much as it can, and
// none changes anything.
var readingRequests = map[string]string{
	"GET /v1/openapi.yaml": "", "GET /v1/health": "", "GET /v1/status": "", "GET /v1/node": "", "GET /v1/node/refusals": "", "GET /v1/node/flows": "",
	"GET /v1/nodes": "", "GET /v1/nodes/names": "", "GET /v1/nodes/{key}/what-if": "", "GET /v1/members": "", "GET /v1/members/{key}/statements": "",
	"GET /v1/peers": "", "GET /v1/mesh": "", "GET /v1/doctor": "", "GET /v1/instances": "", "GET /v1/instances/{id}": "",
	"GET /v1/instances/{id}/explain": "", "GET /v1/instances/{id}/details": "", "GET /v1/instances/{id}/claims": "", "GET /v1/instances/{id}/secrets": "",
	"GET /v1/instances/{id}/secrets/salts": "", "GET /v1/instances/{id}/access-log": "", "GET /v1/instances/{id}/keys": "",
	"GET /v1/instances/{id}/evidence": "", "GET /v1/instances/{id}/sites": "", "GET /v1/instances/{id}/disks": "", "GET /v1/instances/{id}/backups": "",
	"GET /v1/instances/{id}/jobs": "", "GET /v1/instances/{id}/runs/{run}/output": "", "GET /v1/instances/{id}/logs": "",
	"GET /v1/volumes": "?stopping=true", "GET /v1/events": "", "GET /v1/events/status": "", "GET /v1/history": "", "GET /v1/usage": "",
	"GET /v1/usage/history": "", "GET /v1/usage/receipts": "", "GET /v1/usage/owners": "", "GET /v1/owners/{key}/statements": "",
	"GET /v1/owners/{key}/mesh": "", "GET /v1/owners/{key}/vouches": "", "GET /v1/owners/{key}/publications": "", "GET /v1/owners/{key}/records": "",
	"GET /v1/owners/{key}/sealed": "", "GET /v1/packs": "", "GET /v1/packs/{cid}": "", "GET /v1/packs/{cid}/holders": "", "GET /v1/bases": "", "GET /v1/invites": "",

	"POST /v1/node/drain": `{"draining": false}`, "POST /v1/node/refusals": "{}", "POST /v1/node/shutdown": "no JSON", "POST /v1/nodes/{key}/forget": "{}",
	"POST /v1/nodes/{key}/operator": "{}", "POST /v1/members/{key}/admit": "{}", "POST /v1/members/{key}/remove": "{}", "POST /v1/instances/{id}/keys": "{}",
	"POST /v1/instances/{id}/checkpoints": `{"verb": "drop", "name": "absent"}`, "POST /v1/instances/{id}/backups": "{}",
	"POST /v1/instances/{id}/jobs/{job}/runs": "{}", "POST /v1/instances/{id}/backups/check-place": "{}", "POST /v1/volumes/{volumes}/erase": "{}",
	"POST /v1/webhooks/try": "{}", "POST /v1/statements": "{}", "POST /v1/variables/keys": "{}", "POST /v1/packs/{cid}/fetch": "{}",
	"POST /v1/bases": "{}", "POST /v1/invites": "{}", "POST /v1/invites/{key}/revoke": "{}",
}

// target is the app that a reader asks for.
type target struct {
	api.Instance
	host, run string // the peer ID of its node; a run of its job
}

// listRoutes returns the routes of the API's description, and fails for one without a request.
func listRoutes(t *testing.T) (routes []string) {
	var doc struct{ Paths map[string]map[string]any }
	text, err := os.ReadFile("../../../../docs/openapi.yaml")
	must(t, err)
	must(t, yaml.Unmarshal(text, &doc))
	for path, methods := range doc.Paths {
		for method := range methods {
			route := strings.ToUpper(method) + " " + path
			if _, isKnown := readingRequests[route]; !isKnown {
				t.Errorf("add a request for %s to readingRequests", route)
			}
			routes = append(routes, route)
		}
	}
	if len(routes) != len(readingRequests) {
		t.Errorf("the API has %d routes, and readingRequests %d", len(routes), len(readingRequests))
	}
	return routes
}

// listenTime is how long a reader waits for more of an answer that does not end.
const listenTime = 3 * time.Second

// askRoute returns the whole answer, or the error as text.
func (a target) askRoute(ctx context.Context, dial api.Dialer, route string) []byte {
	ctx, cancel := context.WithTimeout(ctx, listenTime)
	defer cancel()
	method, path, _ := strings.Cut(route, " ")
	path = strings.NewReplacer("nodes/{key}", "nodes/"+a.host, "{key}", a.Owner.String(), "{id}", a.ID, "{cid}", a.Pack,
		"{job}", markedJob, "{run}", a.run, "{volumes}", "absent").Replace(path)
	body := readingRequests[route]
	if method == http.MethodGet {
		path, body = path+body, ""
	}
	r, err := http.NewRequestWithContext(ctx, method, "http://127.0.0.1"+path, strings.NewReader(body))
	if err != nil {
		return []byte(err.Error())
	}
	r.Header.Set("Content-Type", "application/json")
	transport := http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) }}
	answer, err := transport.RoundTrip(r)
	if err != nil {
		return []byte(err.Error())
	}
	defer answer.Body.Close()
	text, _ := io.ReadAll(answer.Body) // a stream of events ends with ctx
	return fmt.Append(text, answer.Status, answer.Header)
}

// streamRequests returns the first bytes for each protocol of the wire format, and fails for one that it does not know.
func (a target) streamRequests(t *testing.T, checkpoint string) map[string][]byte {
	line := func(v any) []byte {
		text, err := json.Marshal(v)
		must(t, err)
		return append(text, '\n')
	}
	record := func(v map[string]any) []byte {
		raw, err := stmt.Marshal(v)
		must(t, err)
		return append(binary.BigEndian.AppendUint32(nil, uint32(len(raw))), raw...)
	}
	doc, err := appspec.ParseDocID(a.ID)
	must(t, err)
	pack, port := cid.MustParse(a.Pack).Bytes(), api.ProxyRequest{Instance: a.ID, Port: 8080}
	get := []byte("GET /row HTTP/1.0\r\n\r\n")
	named := record(map[string]any{"i": doc})
	all := map[string][]byte{
		"proxy/1": append(line(port), get...), "public/1": append(line(port), get...), "owner/1": line(api.OwnerRequest{Instance: a.ID}),
		"exec/1":      line(api.ExecRequest{Instance: a.ID, Exec: line(guestwire.ExecRequest{Argv: []string{"busybox", "cat", "/data/row", "/run/secrets/KEY", "/app/run.sh"}})}),
		"volumes/1":   line(api.VolumesRequest{Instance: a.ID, Checkpoint: checkpoint}),
		"backups/1":   line(api.BackupFolderRequest{Folder: "nightly", Verb: "list", Name: a.Owner.String()}),
		"bulk/1":      slices.Concat([]byte{1}, binary.BigEndian.AppendUint32(nil, uint32(1+len(pack))), []byte{byte(len(pack))}, pack),
		"secret/1":    record(map[string]any{"i": doc, "n": []string{"KEY", "formation.env.0"}}),
		"variables/1": record(map[string]any{"i": doc, "v": lists.Map(variable.ListSealed(a.ID, a.Spec.SealedEnv), variable.Sealed.ID)}),
		"copies/1":    named, "jobs/1": named, "keys/1": named, "hostkey/1": named, "lease/1": named, "ae/1": named, "turn/1": named, "webhook/1": named,
		"ingress-proof/1": named, "probe/1": named, "probe-via/1": named, "echo/1": named, "hello/1": named, "wg/1": named,
	}
	wire, err := os.ReadFile("../../../../docs/reference/wire.md")
	must(t, err)
	for _, m := range regexp.MustCompile("(?:`|/formd/)([a-z-]+/1)(?:`|/SHORT)").FindAllSubmatch(wire, -1) {
		if name := string(m[1]); all[name] == nil && name != "tls/1" {
			t.Errorf("add a request for the protocol %s to streamRequests", name)
		}
	}
	return all
}

// askStream returns the start of the answer, or the error as text.
func askStream(ctx context.Context, dial api.Dialer, request []byte) []byte {
	s, err := dial(ctx)
	if err != nil {
		return []byte(err.Error())
	}
	defer s.Close()
	defer time.AfterFunc(listenTime, func() { s.Close() }).Stop()
	_, _ = s.Write(request) // a node may refuse before it reads
	text, _ := io.ReadAll(io.LimitReader(s, 16<<20))
	return text
}

// askAll sends every request at once, and returns the markers in the answers, by request.
func (a target) askAll(t *testing.T, m markers, streams map[string][]byte, open func(proto string) api.Dialer) map[string][]string {
	var mu sync.Mutex
	var asking sync.WaitGroup
	found, slots := map[string][]string{}, make(chan struct{}, 8) // a node limits the streams of one peer
	ask := func(name string, answer func() []byte) {
		asking.Go(func() {
			slots <- struct{}{}
			names := m.findIn(answer())
			<-slots
			mu.Lock()
			defer mu.Unlock()
			if len(names) > 0 {
				found[name] = names
			}
		})
	}
	for _, route := range append(listRoutes(t), "GET /metrics") {
		ask(route, func() []byte { return a.askRoute(t.Context(), open(api.Proto), route) })
	}
	for proto, request := range streams {
		ask(proto, func() []byte { return askStream(t.Context(), open(proto), request) })
	}
	asking.Wait()
	return found
}
