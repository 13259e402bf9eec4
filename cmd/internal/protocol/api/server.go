package api

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"iter"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/accesslog"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/fence"
)

// State is this node's copy of the shared state. *statesync.Replica implements it.
type State interface {
	View() *crdt.View
	Watch(ctx context.Context) <-chan *crdt.View
	Submit(ctx context.Context, raws ...[]byte) ([]stmt.ID, error)
}

// StatementSource returns raw statements for clients that verify them. *statesync.Replica implements it.
type StatementSource interface {
	OwnerStatements(owner stmt.Key) [][]byte
	ClaimStatements(instance string) [][]byte
	DeviceStatements(owner stmt.Key) [][]byte
	// Omitted returns the changes that a later epoch of an instance began without.
	Omitted(instance string) []crdt.Omission
	// Equivocations returns the known cases in which a key signed two statements for one version.
	Equivocations() []crdt.Equivocation
}

// Placement evaluates instances. Its results depend only on the view and this node's probes.
type Placement interface {
	// Status returns PENDING, SUCCESS or FAILURE, the reason, and its code.
	Status(v *crdt.View, s appspec.Spec) (word, reason string, code codes.Code)
	// Explain fills everything but ID, Name, Status, Reason and Code.
	Explain(v *crdt.View, s appspec.Spec) Explain
	// Claims returns the claims on an instance, as far as they are known to be current.
	Claims(v *crdt.View, instance string) []crdt.Claim
	// Live returns alive, suspect, dead or unknown.
	Live(node stmt.Key) string
	// WantedHolders returns how many nodes should store a pack for the live specs.
	WantedHolders(v *crdt.View, cid string) int
}

// Packs is the node's content store.
type Packs interface {
	List(ctx context.Context) ([]Pack, error)
	// Fetch returns when the pack is complete here. The owner is zero for the unix socket.
	Fetch(ctx context.Context, owner stmt.Key, cid string, r FetchRequest, progress func(FetchProgress)) error
}

// Host is the answering node itself.
type Host interface {
	Self(c Caller) Self
	Peers() []Peer
	Doctor(ctx context.Context) []Check
	Capacity() Capacity
}

// Guests gives access to the VMs of this node.
type Guests interface {
	// Logs returns the entrypoint's output; an error in reading comes last. If the replica is not on
	// this node, the error is a Problem with ExitNotFound.
	Logs(ctx context.Context, instance string, o LogOptions) (iter.Seq2[LogLine, error], error)
	// Disks lists the disks of an instance on this node, whether in use or set aside.
	Disks(instance string) []Disk
	// Checkpoint applies r to the volumes of one of owner's replicas on this node.
	Checkpoint(ctx context.Context, owner stmt.Key, instance string, r CheckpointRequest) error
	// LeftVolumes lists the volumes that an owner's deleted instances left on this node.
	LeftVolumes(owner stmt.Key) []LeftVolumes
	// Count returns the number of VMs.
	Count() int
}

// Operator performs the actions that only the node's operator may request.
type Operator interface {
	Invite(ctx context.Context, r InviteRequest) (Invite, error)
	NameBase(ctx context.Context, r BaseRequest) (Base, error)
	Drain(ctx context.Context, draining bool) error
	ShutDown(ctx context.Context, r ShutdownRequest) (Shutdown, error)
}

// Root manages nodes with the network's root key.
type Root interface {
	// Forget permanently removes a node. Its base names stay valid unless dropBases is set.
	Forget(ctx context.Context, node stmt.Key, dropBases bool) error
	// NameOperator assigns a node to an operator. A zero operator removes the assignment.
	NameOperator(ctx context.Context, node, operator stmt.Key) error
}

// Config holds the handler's dependencies. Backups, Eraser, History, Jobs, Keys, Metrics, Placements, Pprof, Usage, OnRefusal, OnUse, Logger, Now,
// PublicURLs, FreeCapacity and World are optional.
type Config struct {
	State       State
	Statements  StatementSource
	Placement   Placement
	Packs       Packs
	Host        Host
	Guests      Guests
	Eraser      Eraser
	Backups     Backups
	Jobs        Jobs
	Keys        Keys
	Operator    Operator
	Refusals    Refusals
	Root        Root
	History     History
	Placements  History // the events about placement
	Usage       Usage
	Memberships Memberships
	Admissions  Admissions

	Mesh func() Mesh // returns the node's mesh status
	// AccessLog reads the requests that this node has served for sites. It may be nil.
	AccessLog func(accesslog.Site, accesslog.Query) (accesslog.Page, error)
	// FindFlows searches the log of flows. If it is nil, the node has none.
	FindFlows func(context.Context, FlowQuery) (FlowReport, error)
	// PublicURLs returns the public URLs of an instance. If it is nil, instances have none.
	PublicURLs func(v *crdt.View, id string) []PublicURL
	// Enforces reports whether this node's running VMs of an instance have a fence. It may be nil.
	Enforces func(instance string, f fence.Fence) bool
	// MaySeePack reports whether the caller of a request may have a pack or base of this node. If it is nil, all may.
	MaySeePack func(ctx context.Context, cid string) bool
	// NewerKernel returns the version of the network's newest kernel, or "" unless that is newer. It may be nil.
	NewerKernel func(v *crdt.View, arch, than string) string
	// Sites tells how this node's ingress serves an instance. If it is nil, the node is no ingress.
	Sites func(ctx context.Context, id string) Sites
	// FreeCapacity returns the capacity that a node's replicas leave. If it is nil, responses omit that.
	FreeCapacity func(v *crdt.View, n crdt.Node) crdt.Resources
	// World returns a view with this node's probes. If it is nil, responses omit copies and moves.
	World   func(v *crdt.View) world.World
	Version string
	// IsUnwritable gives Health.Unwritable. It may be nil, and must not wait for the disk.
	IsUnwritable func() bool
	// StateUsage returns how much of its budget a member uses. It may be nil.
	StateUsage func(member stmt.Key) uint64
	// MemberStatements returns the raw statements that decide about a key's membership. It may be nil.
	MemberStatements func(key stmt.Key) [][]byte
	// CopiesRemovedWith returns the copies that the revocation of a key must list. It may be nil.
	CopiesRemovedWith func(key stmt.Key) []stmt.NodeCopies
	// SecretSalts returns the salts of an instance's secrets that this node has, by name. It may be nil.
	SecretSalts func(instance string) map[string][]byte
	// PutVariableKeys keeps the keys of sealed variables that an owner sends. It may be nil.
	PutVariableKeys func(owner stmt.Key, keys []VariableKey) error
	// Details returns the reasons that this node keeps out of its claims on an instance. It may be nil.
	Details func(instance string) []Detail
	// OwnerOfKey returns the owner of a limited key, and any other key itself. It may be nil.
	OwnerOfKey func(key stmt.Key) stmt.Key
	// AwaitTurn waits a limited time for changes of an instance that have entered at other nodes. It may be nil.
	AwaitTurn func(ctx context.Context, instance string)
	// TryWebhook connects to a URL under the rules for an owner's guests. It may be nil.
	TryWebhook func(ctx context.Context, owner stmt.Key, trial WebhookTrial) error
	// Leave removes this node from its network. It may be nil.
	Leave func(ctx context.Context) error
	// Publishers are the keys whose base names this node trusts.
	Publishers []stmt.Key
	OpenAPI    []byte       // the document of /v1/openapi.yaml
	Metrics    http.Handler // GET /metrics
	Pprof      http.Handler // /debug/pprof/, unix socket only
	Now        func() time.Time
	// OnRefusal is called with the request's context whenever the response is a Problem.
	OnRefusal func(ctx context.Context, err error)
	// OnUse is called for each request for an instance that needs the owner's own key.
	OnUse  func(Use)
	Logger *slog.Logger
}

type server struct {
	Config
	submitting sync.Map   // by instance ID: a channel that closes when its conditional submission ends
	forecasts  sync.Mutex // one at a time, because each may take a second in a large swarm
}

func newServer(c Config) *server {
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	if c.Now == nil {
		c.Now = time.Now
	}
	if c.PublicURLs == nil {
		c.PublicURLs = func(*crdt.View, string) []PublicURL { return nil }
	}
	if c.MaySeePack == nil {
		c.MaySeePack = func(context.Context, string) bool { return true }
	}
	if c.History == nil {
		c.History = noHistory{}
	}
	if c.Placements == nil {
		c.Placements = noHistory{}
	}
	if c.OnRefusal == nil {
		c.OnRefusal = func(context.Context, error) {}
	}
	if c.OnUse == nil {
		c.OnUse = func(Use) {}
	}
	return &server{Config: c}
}

// NewHandler returns the API's handler. It is safe for concurrent use and trusts only CallerOf.
func NewHandler(c Config) http.Handler {
	s := newServer(c)
	c = s.Config
	mux := http.NewServeMux()
	allow := map[string][]string{}
	for _, r := range s.routes() {
		mux.HandleFunc(r.method+" "+r.path, s.routeHandler(r))
		allow[r.path] = append(allow[r.path], r.method)
	}
	if c.Metrics != nil {
		mux.Handle("GET /metrics", c.Metrics)
		allow["/metrics"] = []string{"GET"}
	}
	for path, methods := range allow { // any order: one pattern each
		mux.HandleFunc(path, methodNotAllowedHandler(methods))
	}
	if c.Pprof != nil {
		mux.HandleFunc("/debug/pprof/", func(w http.ResponseWriter, r *http.Request) {
			if err := local.checkCaller(CallerOf(r.Context())); err != nil {
				c.OnRefusal(r.Context(), err)
				WriteProblem(w, err)
				return
			}
			c.Pprof.ServeHTTP(w, r)
		})
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		WriteProblem(w, Problemf(ExitNotFound, "%s %s: no such endpoint; see /v1/openapi.yaml", r.Method, r.URL.Path).WithCode(codes.NoEndpoint))
	})
	return s.limitSocketCallers(mux)
}

func methodNotAllowedHandler(methods []string) http.HandlerFunc {
	list := strings.Join(methods, ", ")
	if slices.Contains(methods, "GET") {
		list += ", HEAD" // http.ServeMux serves HEAD with the GET handler
	}
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Allow", list)
		WriteProblem(w, MethodProblem("%s %s: this endpoint accepts only %s", r.Method, r.URL.Path, list))
	}
}

// handler returns the answer to a request, which goes out as JSON. With an error, the answer is ignored.
type handler func(*http.Request) (any, error)

// handlerOf is a handler that also gets a part of its request, already checked.
type handlerOf[T any] func(*http.Request, T) (any, error)

// writer is an answer that is not JSON. It either writes the response or returns an error, never both.
type writer func(http.ResponseWriter, *http.Request) error

// route is one endpoint.
type route struct {
	method, path string
	access       access
	serve        handler
}

func (s *server) routes() []route {
	return []route{
		{"GET", "/v1/openapi.yaml", public, withWriter(s.handleOpenAPI)},
		{"GET", "/v1/health", public, s.handleHealth},
		{"GET", "/v1/status", public, s.handleStatus},
		{"GET", "/v1/node", member, s.handleNode},
		{"POST", "/v1/node/drain", local, withBody(s.handleDrain)},
		{"GET", "/v1/node/refusals", local, s.handleRefusals},
		{"POST", "/v1/node/refusals", local, withBody(s.handleRefuse)},
		{"POST", "/v1/node/shutdown", local, withBody(s.handleShutdown)},
		{"GET", "/v1/node/flows", local, s.handleFlows},
		{"GET", "/v1/nodes", member, s.handleNodes},
		{"GET", "/v1/nodes/names", member, s.handleNodeNames},
		{"GET", "/v1/nodes/{key}/what-if", member, withPathKey(s.handleWhatIf)},
		{"POST", "/v1/nodes/{key}/forget", local, withPathKey(s.handleForget)},
		{"POST", "/v1/nodes/{key}/operator", local, withPathKey(andBody(s.handleNameOperator))},
		{"GET", "/v1/members", member, s.handleMembers},
		{"GET", "/v1/members/{key}/statements", member, withPathKey(s.handleMemberStatements)},
		{"POST", "/v1/members/{key}/admit", local, withPathKey(andBody(s.handleAdmitMember))},
		{"POST", "/v1/members/{key}/remove", local, withPathKey(s.handleRemoveMember)},
		{"GET", "/v1/peers", member, s.handlePeers},
		{"GET", "/v1/mesh", member, s.handleMesh},
		{"GET", "/v1/doctor", member, s.handleDoctor},
		{"GET", "/v1/instances", member, s.handleInstances},
		{"GET", "/v1/instances/{id}", member, s.handleInstance},
		{"GET", "/v1/instances/{id}/explain", member, s.handleExplain},
		{"GET", "/v1/instances/{id}/details", watcher, s.handleDetails},
		{"GET", "/v1/instances/{id}/claims", member, s.handleClaimStatements},
		{"GET", "/v1/instances/{id}/secrets", reader, s.handleSecrets},
		{"GET", "/v1/instances/{id}/secrets/salts", deployer, s.withOwnInstance(s.handleSecretSalts)},
		{"GET", "/v1/instances/{id}/keys", reader, s.withKeys(s.handleKeyRequests)},
		{"POST", "/v1/instances/{id}/keys", keyGiver, s.withKeys(andBody(s.handleKeyAnswer))},
		{"GET", "/v1/instances/{id}/evidence", member, s.withKeys(s.handleEvidence)},
		{"GET", "/v1/instances/{id}/sites", reader, s.withOwnInstance(s.handleSites)},
		{"GET", "/v1/instances/{id}/disks", reader, s.withOwnInstance(s.handleDisks)},
		{"POST", "/v1/instances/{id}/checkpoints", owner, s.withOwnInstance(andBody(s.handleCheckpoint))},
		{"GET", "/v1/instances/{id}/backups", reader, s.withBackups(s.listBackupStatuses)},
		{"POST", "/v1/instances/{id}/backups", owner, s.withBackups(andBody(s.requestBackup))},
		{"POST", "/v1/instances/{id}/backups/check-place", owner, s.withBackups(andBody(s.checkBackupPlace))},
		{"GET", "/v1/instances/{id}/jobs", reader, s.withJobs(s.reportJobs)},
		{"POST", "/v1/instances/{id}/jobs/{job}/runs", commands, s.withJobs(s.startJob)},
		{"GET", "/v1/instances/{id}/runs/{run}/output", reader, s.withJobs(s.readJobOutput)},
		{"GET", "/v1/volumes", reader, s.handleLeftVolumes},
		{"POST", "/v1/volumes/{volumes}/erase", owner, s.handleEraseVolumes},
		{"GET", "/v1/instances/{id}/logs", reader, withWriter(s.handleLogs)},
		{"GET", "/v1/instances/{id}/access-log", reader, s.withOwnInstance(s.handleAccessLog)},
		{"GET", "/v1/events", anyKey, withWriter(s.handleEvents)},
		{"GET", "/v1/events/status", localOrReader, withWriter(s.handleStatusEvents)},
		{"GET", "/v1/history", localOrReader, withWriter(s.handleHistory)},
		{"GET", "/v1/usage", accountant, usageRoute(s, Usage.Loads)},
		{"GET", "/v1/usage/history", accountant, usageRoute(s, Usage.LoadHistory)},
		{"GET", "/v1/usage/receipts", accountant, usageRoute(s, Usage.Receipts)},
		{"GET", "/v1/usage/owners", local, usageRoute(s, Usage.ReceiptOwners)},
		{"GET", "/v1/owners/{key}/statements", member, withPathKey(s.handleOwnerStatements)},
		{"GET", "/v1/owners/{key}/mesh", member, withPathKey(s.handleMeshStatements)},
		{"GET", "/v1/owners/{key}/vouches", member, withPathKey(s.handleVouchStatements)},
		{"GET", "/v1/owners/{key}/publications", member, withPathKey(s.handlePublicationStatements)},
		{"GET", "/v1/owners/{key}/records", member, withPathKey(s.handleRecordStatements)},
		{"GET", "/v1/owners/{key}/sealed", member, withPathKey(s.handleSealedStatements)},
		{"POST", "/v1/webhooks/try", owner, withBody(s.handleWebhookTrial)},
		{"POST", "/v1/statements", member, withBody(s.handleSubmit)},
		{"POST", "/v1/variables/keys", shipper, withBody(s.handleVariableKeys)},
		{"GET", "/v1/packs", member, s.handlePacks},
		{"GET", "/v1/packs/{cid}", member, s.handlePack},
		{"GET", "/v1/packs/{cid}/holders", member, s.handleHolders},
		{"POST", "/v1/packs/{cid}/fetch", shipper, withWriter(s.handleFetch)},
		{"GET", "/v1/bases", member, s.handleBases},
		{"POST", "/v1/bases", local, withBody(s.handleNameBase)},
		{"GET", "/v1/invites", member, s.handleInvites},
		{"POST", "/v1/invites", local, withBody(s.handleInvite)},
		{"POST", "/v1/invites/{key}/revoke", local, withPathKey(andBody(s.handleRevokeInvite))},
	}
}

// withPathKey passes the {key} of the request's path to a handler.
func withPathKey(handle handlerOf[stmt.Key]) handler {
	return func(r *http.Request) (any, error) {
		key, err := stmt.ParseKey(r.PathValue("key"))
		if err != nil {
			return nil, Problemf(ExitUsage, "%v", err)
		}
		return handle(r, key)
	}
}

// withOwnInstance passes the caller's instance with the {id} of the request's path to a handler.
func (s *server) withOwnInstance(handle handlerOf[appspec.Spec]) handler {
	return func(r *http.Request) (any, error) {
		spec, err := s.findOwnInstance(s.State.View(), r)
		if err != nil {
			return nil, err
		}
		return handle(r, spec)
	}
}

// withBody passes the request's JSON body to a handler.
func withBody[T any](handle handlerOf[T]) handler {
	return func(r *http.Request) (any, error) {
		body, err := decodeBody[T](r)
		if err != nil {
			return nil, err
		}
		return handle(r, body)
	}
}

// andBody passes the request's JSON body to a handler, after another part of the request.
func andBody[P, T any](handle func(*http.Request, P, T) (any, error)) handlerOf[P] {
	return func(r *http.Request, part P) (any, error) {
		body, err := decodeBody[T](r)
		if err != nil {
			return nil, err
		}
		return handle(r, part, body)
	}
}

func withWriter(write writer) handler {
	return func(*http.Request) (any, error) { return write, nil }
}

func (s *server) routeHandler(r route) http.HandlerFunc {
	return func(w http.ResponseWriter, req *http.Request) {
		w.Header().Set("Date", s.Now().UTC().Format(http.TimeFormat)) // nodes compare their clocks with this header
		req.Body = http.MaxBytesReader(w, req.Body, int64(maxBodyOf(r.path)))
		if err := s.authorise(r.access, req); err != nil {
			s.OnRefusal(req.Context(), err)
			WriteProblem(w, err)
			return
		}
		if err := r.serve.respond(w, req); err != nil {
			s.Logger.Debug("api request failed", "method", r.method, "path", req.URL.Path, "err", err)
			s.OnRefusal(req.Context(), err)
			WriteProblem(w, err)
		}
	}
}

func (h handler) respond(w http.ResponseWriter, r *http.Request) error {
	answer, err := h(r)
	if err != nil {
		return err
	}
	if write, ok := answer.(writer); ok {
		return write(w, r)
	}
	b, err := json.Marshal(answer)
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", "application/json")
	// A write error means that the peer is gone, so it cannot be reported.
	_, _ = w.Write(append(b, '\n'))
	return nil
}

// decodeBody reads a JSON body, which routeHandler has limited, and refuses unknown keys.
func decodeBody[T any](r *http.Request) (T, error) {
	var v T
	dec := json.NewDecoder(r.Body)
	dec.DisallowUnknownFields()
	if err := dec.Decode(&v); err != nil {
		if p := asProblem(err); p.Status == http.StatusRequestEntityTooLarge || p.Status == http.StatusRequestTimeout {
			return v, p
		}
		return v, Problemf(ExitUsage, "invalid request body: %v", err)
	}
	if _, err := dec.Token(); err != io.EOF {
		return v, Problemf(ExitUsage, "there are bytes after the JSON body")
	}
	return v, nil
}

func (s *server) handleOpenAPI(w http.ResponseWriter, _ *http.Request) error {
	w.Header().Set("Content-Type", "application/yaml")
	_, _ = w.Write(s.OpenAPI)
	return nil
}

func (s *server) handleHealth(*http.Request) (any, error) {
	return Health{OK: true, Version: s.Version, Unwritable: s.IsUnwritable != nil && s.IsUnwritable()}, nil
}
