package api

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/codes"
)

// access is the rule that says which callers may use a route or a stream. The zero value refuses
// everybody.
type access int

const (
	public        access = iota + 1 // also the web address, which any local user can read: only health and counts
	member                          // the unix socket and libp2p connections
	nodes                           // other nodes; the handler checks what each node is entitled to
	local                           // the unix socket only, and no limited key: the node's operator
	localOrReader                   // the unix socket, which sees everything, or any session
	accountant                      // the unix socket, an owner's own key, or a key that may read all its instances
	shipper                         // the unix socket, an owner's own key, or a delegate of an instance

	// The rules below need a session. If the request names an instance, the session must act for
	// that instance's owner.
	// The owner's own key passes all of them; the comments name the limited keys that pass too.
	anyKey   // every limited key
	reader   // keys that may read the named instance, or all instances if the request names none
	watcher  // as for reader; the unix socket needs no session, because the operator can read the app anyway
	deployer // the named instance's delegates, and keys with the scope all
	ports    // keys that may reach the instance's ports, as on the mesh
	commands // keys with the scope shell for the instance, or all
	keyGiver // no limited key: none can derive an instance's key
	owner    // keys with the scope all; each request becomes an event
)

// streamRules has the rule of every libp2p protocol that formd serves, except those of package p2p,
// which ask package packaccess. The rules of HTTP requests are in server.routes.
var streamRules = map[string]access{
	Proto:             member,
	"wg/1":            member, // WireGuard itself answers only the peers that package reach allows
	ProtoProxy:        ports,
	ProtoExec:         commands,
	ProtoOwner:        anyKey, // the guest applies the scopes
	ProtoVolumes:      owner,
	ProtoBackups:      owner,
	ProtoPublic:       nodes,
	ProtoJobs:         nodes,
	"ae/1":            nodes,
	"copies/1":        nodes,
	"ingress-proof/1": nodes,
	"keys/1":          nodes,
	"lease/1":         nodes,
	"probe/1":         nodes,
	"probe-via/1":     nodes,
	"hostkey/1":       nodes,
	"secret/1":        nodes,
	"turn/1":          nodes,
	"variables/1":     nodes,
	"webhook/1":       nodes,
}

// CheckStream returns a Problem unless c may use a libp2p protocol. spec is the instance that the
// stream names, or nil. A protocol without a rule is refused.
func CheckStream(proto string, c Caller, v *crdt.View, spec *appspec.Spec) error {
	return streamRules[proto].check(c, v, spec)
}

// WhileAllowed returns a context that ends when a limited key loses its right to an open stream to an
// instance. A key that is removed altogether loses its whole connection.
func WhileAllowed(ctx context.Context, proto string, c Caller, state State, instance string) (context.Context, context.CancelFunc) {
	return streamRules[proto].whileAllowed(ctx, c, state, instance)
}

func (a access) whileAllowed(ctx context.Context, c Caller, state State, instance string) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	if !c.Device.IsZero() {
		go func() {
			for v := range state.Watch(ctx) {
				if spec, exists := v.Instance(instance); exists && a.check(c, v, &spec) != nil {
					cancel()
				}
			}
		}()
	}
	return ctx, cancel
}

// check returns a Problem unless the rule admits c. spec is the instance that the request names, or
// nil.
func (a access) check(c Caller, v *crdt.View, spec *appspec.Spec) error {
	if a == watcher && c.Local {
		return nil
	} else if a == watcher {
		a, c.Limited = reader, false // on the socket, a limited key is named without a session
	}
	if err := a.checkCaller(c); err != nil {
		return err
	}
	if a >= anyKey && spec != nil && spec.Owner != c.Owner {
		return Problemf(ExitNotAllowed, "instance %s belongs to another owner", spec.ID).WithHint(useOwnerKey)
	}
	if c.Device.IsZero() || c.Limited && !a.isOperatorsRight() { // an unlisted key must be able to learn why
		return nil
	}
	return a.checkLimitedKey(c, v, spec)
}

// isOperatorsRight reports whether the rule gives the unix socket more than it gives every member.
func (a access) isOperatorsRight() bool {
	return a == local || a == localOrReader || a == accountant || a == shipper
}

const useOwnerKey = "use the owner's key: set --config or FORM_KEY_FILE, and unset FORM_OWNER"

// checkCaller checks how the caller is connected.
func (a access) checkCaller(c Caller) error {
	session := !c.Owner.IsZero() && !c.Limited
	switch {
	case c.Limited && (a == member || a == localOrReader || a == accountant):
		return nil
	case c.Limited && (a == local || a == shipper): // a delegate sends its packs with a session
		return Problemf(ExitNotAllowed, "the limited key %s may not act as the node's operator", c.Device).WithCode(codes.LimitedKey).WithHint(useOwnerKey)
	case a == public, a == member && (c.Local || c.Peer != ""), a == nodes && c.Node, a == local && c.Local:
		return nil
	case (a == localOrReader || a == accountant || a == shipper) && (c.Local || session), a >= anyKey && session:
		return nil
	case a == member:
		return Problemf(ExitNotAllowed, "this address answers only /v1/health, /v1/status and /metrics").
			WithHint("for more, use form --json with a key that may read")
	case a == nodes:
		return Problemf(ExitNotAllowed, "%s is not a node of this network", c.Peer)
	case a == local:
		return Problemf(ExitNotAllowed, "the node accepts this request only on its own host, even from an operator").
			WithHint("run the command on the node's host, over its unix socket")
	case a == localOrReader, a == accountant, a == shipper:
		return Problemf(ExitNotAllowed, "this request needs the node's unix socket or a connection with an owner's session")
	case a >= anyKey:
		return Problemf(ExitNotAllowed, "this request needs a connection with the owner's session").
			WithHint("connect over libp2p with --peer; the unix socket does not prove ownership")
	}
	return Problemf(ExitNotAllowed, "this request has no access rule").WithHint("please report this, with formd's log")
}

// checkLimitedKey is the one place that decides what a limited key may do for its owner.
func (a access) checkLimitedKey(c Caller, v *crdt.View, spec *appspec.Spec) error {
	d, listed := v.Device(c.Owner, c.Device)
	if !listed {
		return Problemf(ExitNotAllowed, "%s is no longer a key of its owner", c.Device).WithCode(codes.NotDevice)
	}
	isDelegate := func(s appspec.Spec) bool { return slices.Contains(s.Delegates, c.Device) }
	switch {
	case a == keyGiver:
		return Problemf(ExitNotAllowed, "the limited key %s cannot give a confidential instance its key", c.Device).WithHint(useOwnerKey)
	case a == public, a == member, a == localOrReader, a == anyKey, d.MayUseVolumes():
		return nil
	case a == shipper && slices.ContainsFunc(v.InstancesOf(c.Owner), isDelegate):
		return nil
	case a == shipper:
		return Problemf(ExitNotAllowed, "the limited key %s may not send packs, because it is not a delegate of any instance", c.Device).
			WithHint("the owner can make this key a delegate; see form key delegate --help")
	case a == accountant && d.MayReadAll(), a == reader && (d.MayReadAll() || spec != nil && (d.MayRead(spec.Name) || isDelegate(*spec))):
		return nil
	case a == accountant, a == reader:
		return scopeProblem(d, "read this", crdt.ScopeRead)
	case a == owner || spec == nil:
		return scopeProblem(d, "read or change volumes, checkpoints and backups", crdt.ScopeAll)
	case a == deployer && isDelegate(*spec):
		return nil
	case a == deployer:
		return Problemf(ExitNotAllowed, "the limited key %s may not deploy %s", c.Device, spec.Name).
			WithHint(fmt.Sprintf("the owner can allow it: form key delegate %s %s", spec.Name, c.Device))
	case a == commands && d.MayRunCommands(spec.Name), a == ports && d.MayReachPorts(spec.Name):
		return nil
	case a == commands:
		return scopeProblem(d, "run commands in "+spec.Name, crdt.ScopeShell+spec.Name)
	case d.May == "":
		return Problemf(ExitNotAllowed, "the limited key %s may not connect to the ports of instances, because it is not on the mesh", c.Device).
			WithHint("use the owner's key, or repeat the command with --via mesh to see how the owner adds this key to the mesh")
	}
	return scopeProblem(d, "connect to the ports of "+spec.Name, crdt.ScopeShell+spec.Name)
}

// scopeProblem refuses an action for which a device lacks a scope.
func scopeProblem(d crdt.Device, action, scope string) error {
	if scope != crdt.ScopeAll {
		scope = cmp.Or(string(d.May), crdt.ScopeRead) + "," + scope
	}
	return Problemf(ExitNotAllowed, "the limited key %s may not %s", d.Key, action).
		WithHint(fmt.Sprintf("use the owner's key, or let the owner run: form key device add %s --may %s", d.Key, scope))
}

// MayRead reports whether a caller may see the private details of one of its owner's instances, such as
// its events. A route that answers about several instances omits the others.
func (c Caller) MayRead(v *crdt.View, name string) bool {
	d, listed := v.Device(c.Owner, c.Device)
	return c.Device.IsZero() || listed && (d.MayRead(name) || slices.ContainsFunc(v.InstancesOf(c.Owner), func(s appspec.Spec) bool {
		return s.Name == name && slices.Contains(s.Delegates, c.Device)
	}))
}

// CheckRead returns the Problem of a limited key that may not read its owner's instance of this name.
// "" stands for usage, which needs the right to read all. A client calls it to refuse once what
// every node would refuse or omit.
func (c Caller) CheckRead(v *crdt.View, name string) error {
	d, listed := v.Device(c.Owner, c.Device)
	switch {
	case !listed, d.MayReadAll(), name != "" && c.MayRead(v, name): // nodes refuse an unlisted key's session
		return nil
	case name == "":
		return scopeProblem(d, "read the usage of instances", crdt.ScopeRead)
	}
	return scopeProblem(d, "read "+name, crdt.ScopeRead)
}

// Kinds of a Use. They are also the kinds of its event.
const (
	UseExec     = "exec"
	UseTerminal = "terminal"
	UsePort     = "port"
	UseVolumes  = "volumes"
	UseStream   = "stream" // an owner's stream to a confidential guest; the node cannot tell what it carries
)

// Use is an attempt to get inside a replica or at its data. The node records it for the owner.
type Use struct {
	Caller   Caller
	Instance appspec.Spec
	Slot     int
	Kind     string
	Action   string // such as "run psql in"; the replica's name follows
	Refused  bool
}

// authorise applies a route's rule to a request, and reports the request if the rule demands that.
func (s *server) authorise(rule access, r *http.Request) error {
	c, v := CallerOf(r.Context()), s.State.View()
	spec, named := v.Instance(r.PathValue("id"))
	if !named {
		return rule.check(c, v, nil)
	}
	err := rule.check(c, v, &spec)
	if rule == owner {
		if c.Limited { // an event names only a key that has signed
			c = Caller{Local: true}
		}
		slot, action := describeRequest(r)
		s.OnUse(Use{Caller: c, Instance: spec, Slot: slot, Kind: UseVolumes, Action: action, Refused: err != nil})
	}
	return err
}

var checkpointActions = map[string]string{
	CheckpointTake:    "create the checkpoint %.40q of",
	CheckpointReturn:  "restore the checkpoint %.40q of",
	CheckpointBind:    "restore the checkpoint %.40q of",
	CheckpointDrop:    "delete the checkpoint %.40q of",
	CheckpointInherit: "give the volumes %.80q to",
}

// describeRequest says what a request for volumes asks for. It leaves the body for the handler.
func describeRequest(r *http.Request) (slot int, action string) {
	body := bufio.NewReader(r.Body)
	r.Body = io.NopCloser(body)
	start, _ := body.Peek(body.Size()) // the handler gets the same error when it reads
	var req CheckpointRequest
	format := ""
	if json.Unmarshal(start, &req) == nil {
		format = checkpointActions[req.Verb]
	}
	switch {
	case format == "":
		return req.Slot, fmt.Sprintf("send a %q request for", path.Base(r.URL.Path))
	case req.Verb == CheckpointReturn && req.Name == "":
		return req.Slot, "cancel the restore of"
	}
	return req.Slot, fmt.Sprintf(format, req.Name)
}
