package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"sync"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/node/config"
	"github.com/formthefog/formation/internal/node/refusals"
	"github.com/formthefog/formation/store/whole"
)

// acceptance decides whose instances may run here, from --accept and the node's operators. An owner
// who submits through the unix socket is an operator: the socket proves the uid.
type acceptance struct {
	policy   config.Accept
	path     string // file of the operators that addOperator added
	onChange func()
	refusals *refusals.List

	// view is nil until the state is open.
	view func() *crdt.View

	mu        sync.Mutex
	operators []stmt.Key
}

// maxOperators limits the stored operators to the number that fits in the node record.
const maxOperators = plan.MaxAcceptKeys

func newAcceptance(c config.Config, joined bool, path string) (*acceptance, error) {
	policy, err := config.ParseAccept(c.Accept)
	if err != nil {
		return nil, usageProblem(err)
	}
	if policy.IsZero() {
		policy.Operator, policy.Members = true, joined
	}
	a := &acceptance{policy: policy, path: path, onChange: func() {}}
	b, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("operators: %w", err)
	}
	if err == nil {
		if err := json.Unmarshal(b, &a.operators); err != nil {
			return nil, fmt.Errorf("operators: %s: %w", path, err)
		}
	}
	for _, word := range c.Operator {
		k, err := stmt.ParseKey(word)
		if err != nil {
			return nil, usageProblem(err)
		}
		if !slices.Contains(a.operators, k) {
			a.operators = append(a.operators, k)
		}
	}
	return a, nil
}

func (a *acceptance) acceptsAll() bool { return a.policy.Any || a.policy.Public }

func (a *acceptance) isPublicMember(owner stmt.Key) bool {
	return a.view != nil && a.view().Budget(owner) > 0
}

// addOperator adds an operator and saves the list.
func (a *acceptance) addOperator(k stmt.Key) error {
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
	a.onChange()
	return nil
}

// acceptsInstancesOf applies the policy alone. It does not check that the network admits the owner.
func (a *acceptance) acceptsInstancesOf(owner stmt.Key) bool {
	if a.acceptsAll() || a.policy.Members && !a.isPublicMember(owner) || slices.Contains(a.policy.Owners, owner) {
		return true
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.policy.Operator && slices.Contains(a.operators, owner)
}

// acceptsPacksOf also accepts the node's operators, who ship to other nodes through this one.
func (a *acceptance) acceptsPacksOf(owner stmt.Key) bool {
	_, refused := a.refusals.Refuses(owner, "")
	return !refused && (a.acceptsInstancesOf(owner) || slices.Contains(a.currentOperators(), owner))
}

func (a *acceptance) refusalOf(s *crdt.Spec) (reason string, refused bool) {
	return a.refusals.Refuses(s.Owner, s.ID)
}

// servesSiteOf reports whether this node's ingress may lead visitors to an instance.
func (a *acceptance) servesSiteOf(s *crdt.Spec) bool {
	_, refused := a.refusalOf(s)
	return !refused && a.acceptsPacksOf(s.Owner)
}

func (a *acceptance) currentOperators() []stmt.Key {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.operators)
}

// policyLabel returns the value of the label that publishes the policy to other nodes.
func (a *acceptance) policyLabel() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	owners := slices.Clone(a.policy.Owners)
	if a.policy.Operator {
		owners = append(owners, a.operators...)
	}
	if a.policy.Members && !a.acceptsAll() && a.view != nil && a.view().Public() {
		return plan.AcceptInvitedLabelOf(owners)
	}
	return plan.AcceptLabelOf(a.policy.Any || a.policy.Members, owners)
}
