package proc

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/stmt"
)

// owner is an owner of instances, with the statements that nodes acknowledged to it.
type owner struct {
	key   ed25519.PrivateKey
	acked [][]byte          // in the order of their acknowledgement
	named map[string]string // IDs of its instances, by name
	// ended has the instances that it tried to delete. Without an acknowledgement, it is unknown
	// whether a node has the deletion.
	ended map[string]bool
}

func newOwner(seed uint64, n int) *owner {
	sum := sha256.Sum256(binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64([]byte("formation proc owner"), seed), uint64(n)))
	return &owner{key: ed25519.NewKeyFromSeed(sum[:]), named: map[string]string{}, ended: map[string]bool{}}
}

func (o *owner) statementsPath() string {
	return "/v1/owners/" + stmt.KeyOf(o.key).String() + "/statements"
}

// signAndSubmit calls sign with an author that has the node's statements, and submits the result.
func (o *owner) signAndSubmit(ctx context.Context, c *client, network stmt.NetworkID, sign func(*crdt.Author) ([][]byte, error)) error {
	have, err := get[statements](ctx, c, o.statementsPath())
	if err != nil {
		return err
	}
	au, err := authors.New(o.key, network, have.Statements)
	if err != nil {
		return err
	}
	raws, err := sign(au)
	if err != nil {
		return err
	}
	return o.submitTo(ctx, c, raws)
}

// submitTo submits statements to a node. They are acknowledged only if it returns nil, but may have
// arrived in any case.
func (o *owner) submitTo(ctx context.Context, c *client, raws [][]byte) error {
	if len(raws) == 0 {
		return nil
	}
	got, err := post[submitted](ctx, c, "/v1/statements", statements{raws})
	if err != nil {
		return err
	}
	if len(got.IDs) != len(raws) {
		return fmt.Errorf("%d of %d statements were acknowledged", len(got.IDs), len(raws))
	}
	o.acked = append(o.acked, raws...)
	return nil
}

// checkStatements checks a node's statements of the owner. Each acknowledged statement must be
// among them, or be superseded. It returns the instances that the statements describe.
func (o *owner) checkStatements(raws [][]byte, network stmt.NetworkID) ([]appspec.Spec, error) {
	// Use an open network: membership is for the nodes to check.
	state := crdt.NewState(network, stmt.Key{}, crdt.NewModel())
	for _, raw := range raws {
		// The loop below tells early and stale statements from lost ones.
		if _, err := state.Apply(raw, time.Time{}); err != nil && !crdt.Transient(err) {
			return nil, fmt.Errorf("a statement does not verify: %w", err)
		}
	}
	has := slices.Clone(state.View().InstancesOf(stmt.KeyOf(o.key)))
	var lost error
	for _, raw := range o.acked {
		changed, err := state.Apply(raw, time.Time{})
		if changed || err != nil && !crdt.Transient(err) {
			lost = errors.Join(lost, fmt.Errorf("the node lacks the acknowledged statement %s (%v)", describeStatement(raw, network), err))
		}
	}
	return has, lost
}

func describeStatement(raw []byte, network stmt.NetworkID) string {
	st, err := stmt.Verify(raw, network)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("%s %.8s", st.Kind, st.ID)
}
