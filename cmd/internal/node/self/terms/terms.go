// Package terms says who operates a node, whose instances and packs it accepts, and within which limits. Operators and
// refusals survive a restart. The package only answers: its callers enforce the terms.
package terms

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"sync"

	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/refusals"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/internal/whole"
)

// Terms decides whose instances may run here, from --accept and the node's operators. An owner
// who submits through the unix socket is an operator: the socket proves the uid.
type Terms struct {
	Accept   config.Accept // with its defaults filled in; read-only
	Refusals *refusals.List

	cfg  Config
	path string // file of the operators that AddOperator added

	mu        sync.Mutex
	operators []stmt.Key
}

// maxOperators limits the stored operators to the number that fits in the node record.
const maxOperators = nodelabel.MaxAcceptKeys

// Config has the dependencies of Terms. New calls neither function.
type Config struct {
	Settings config.Config
	Identity *identity.Identity
	View     func() *crdt.View
	OnChange func() // called when the node has a new operator
}

// New reads the operators and the refusals from the data directory.
func New(c Config) (*Terms, error) {
	path := filepath.Join(c.Settings.Data, "operators.json")
	accept, err := config.ParseAccept(c.Settings.Accept)
	if err != nil {
		return nil, api.Problemf(api.ExitUsage, "%v", err)
	}
	if accept.IsZero() {
		accept.Operator, accept.Members = true, c.Identity.HasJoined()
	}
	// The operator of a node that joined with a public ticket has asked for that network's members.
	accept.Public = accept.Public || accept.Members && c.Identity.HasPublicTicket()
	a := &Terms{cfg: c, Accept: accept, path: path}
	if err := jsonfile.ReadIfExists(path, &a.operators); err != nil {
		return nil, fmt.Errorf("operators: %s: %w", path, err)
	}
	for _, word := range c.Settings.Operator {
		k, err := stmt.ParseKey(word)
		if err != nil {
			return nil, api.Problemf(api.ExitUsage, "%v", err)
		}
		if !slices.Contains(a.operators, k) {
			a.operators = append(a.operators, k)
		}
	}
	a.Refusals, err = refusals.Open(filepath.Join(c.Settings.Data, "refusals.json"))
	return a, err
}

func (a *Terms) acceptsAll() bool { return a.Accept.Any || a.Accept.Public }

func (a *Terms) isPublicMember(owner stmt.Key) bool {
	return a.cfg.View().Budget(owner) > 0
}

// AddOperator adds an operator and saves the list.
func (a *Terms) AddOperator(k stmt.Key) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if slices.Contains(a.operators, k) {
		return nil
	}
	if len(a.operators) >= maxOperators {
		return fmt.Errorf("operators: the limit of %d operators is reached; they are listed in %s", maxOperators, a.path)
	}
	next := append(slices.Clone(a.operators), k)
	b, err := json.Marshal(next)
	if err != nil {
		return fmt.Errorf("operators: %w", err)
	}
	if err := whole.Write(a.path, append(b, '\n'), 0o600); err != nil {
		return err
	}
	a.operators = next
	a.cfg.OnChange()
	return nil
}

// AcceptsInstancesOf applies Accept alone. It does not check that the network admits the owner.
func (a *Terms) AcceptsInstancesOf(owner stmt.Key) bool {
	if a.acceptsAll() || a.Accept.Members && !a.isPublicMember(owner) || slices.Contains(a.Accept.Owners, owner) {
		return true
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.Accept.Operator && slices.Contains(a.operators, owner)
}

// AcceptsPacksOf also accepts the node's operators, who ship to other nodes through this one.
func (a *Terms) AcceptsPacksOf(owner stmt.Key) bool {
	_, refused := a.Refusals.Refuses(owner, "")
	return !refused && (a.AcceptsInstancesOf(owner) || slices.Contains(a.Operators(), owner))
}

// RefusalOf reports whether the operator refuses an instance or its owner.
func (a *Terms) RefusalOf(s *appspec.Spec) (reason string, refused bool) {
	return a.Refusals.Refuses(s.Owner, s.ID)
}

// ServesSiteOf reports whether this node's ingress may lead visitors to an instance.
func (a *Terms) ServesSiteOf(s *appspec.Spec) bool {
	_, refused := a.RefusalOf(s)
	return !refused && a.AcceptsPacksOf(s.Owner)
}

// Operators returns the keys from the settings, and those that AddOperator added.
func (a *Terms) Operators() []stmt.Key {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.operators)
}

// AcceptLabel returns the value of the label that publishes Accept to other nodes.
func (a *Terms) AcceptLabel() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	owners := slices.Clone(a.Accept.Owners)
	if a.Accept.Operator {
		owners = append(owners, a.operators...)
	}
	if a.Accept.Members && !a.acceptsAll() && a.cfg.View().Public() {
		return nodelabel.AcceptInvitedOf(owners)
	}
	return nodelabel.AcceptOf(a.Accept.Any || a.Accept.Members, owners)
}

// IsOperator reports whether the configuration, a statement on the unix socket, or the root key has
// made owner an operator of this node.
func (a *Terms) IsOperator(owner stmt.Key) bool {
	return slices.Contains(a.Operators(), owner) || a.cfg.View().OperatorOf(a.cfg.Identity.NodeKey()) == owner
}

// NamedOperators returns the statement in which this node names its operators: those of its
// configuration, and those who have both used its socket and confirmed that they operate it.
// configured is the statement for the former alone.
func (a *Terms) NamedOperators(configured []byte) []byte {
	words, v := slices.Clone(a.cfg.Settings.Operator), a.cfg.View()
	listsSelf := func(e crdt.Device) bool { return e.Node && e.Key == a.cfg.Identity.NodeKey() }
	for _, k := range a.Operators() {
		if len(words) < stmt.MaxOperators && !slices.Contains(words, k.String()) && slices.ContainsFunc(v.Devices(k), listsSelf) {
			words = append(words, k.String())
		}
	}
	if len(words) > len(a.cfg.Settings.Operator) {
		if raw, err := a.cfg.Identity.SignOperators(words); err == nil { // the keys and their number are valid
			return raw
		}
	}
	return configured
}

// Labels returns the labels that publish the operator's limits, refusals and contact.
func (a *Terms) Labels() map[string]string {
	perOwner, _ := config.ParseShare(a.cfg.Settings.MaxPerOwner) // Validate has checked it
	v := a.cfg.View()
	return nodelabel.Terms{
		Reserve:  crdt.Resources{CPUs: a.cfg.Settings.ReserveCPUs, Memory: uint64(a.cfg.Settings.ReserveMemory), Disk: uint64(a.cfg.Settings.ReserveDisk)},
		PerOwner: perOwner, Operators: a.Operators(), Contact: a.cfg.Settings.Contact,
		Refusals: a.Refusals.ToPublish(func(r nodelabel.Refusal) bool {
			return slices.ContainsFunc(v.InstancesOf(r.Owner), func(s appspec.Spec) bool { return r.Covers(&s) })
		}),
	}.Labels()
}

// DiskShare returns the bytes of disk that the operator allows an owner, or 0 for no limit.
func (a *Terms) DiskShare(owner stmt.Key) uint64 {
	perOwner, _ := config.ParseShare(a.cfg.Settings.MaxPerOwner) // Validate has checked it
	if slices.Contains(a.Operators(), owner) {
		return 0
	}
	return perOwner.Disk
}

// IsLimited reports whether owner is a public member who does not operate this node.
func (a *Terms) IsLimited(owner stmt.Key) bool {
	return a.isPublicMember(owner) && !slices.Contains(a.Operators(), owner)
}
