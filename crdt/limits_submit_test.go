package crdt

import (
	"errors"
	"fmt"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// limitedKind is something of which a key has a limited number.
type limitedKind struct {
	name  string
	limit int
	add   func(a *Author, name string) ([][]byte, error)
	count func(v *View) int
}

var (
	limitedInstances = limitedKind{"instances", MaxInstances, func(a *Author, name string) ([][]byte, error) {
		_, raws, err := a.Create(appspec.Spec{Name: name})
		return raws, err
	}, func(v *View) int { return len(v.Instances()) }}

	limitedSecrets = limitedKind{"secrets", maxOwnerSecrets, addSecretAnywhere, func(v *View) (n int) {
		for _, s := range v.Instances() {
			n += len(v.Secrets(s.ID))
		}
		return n
	}}

	limitedDevices = limitedKind{"devices", MaxDevices, func(a *Author, name string) ([][]byte, error) {
		return a.SetDevice(Device{Key: pub(name)})
	}, func(v *View) int { return len(v.Devices(pub("olga"))) }}
)

func addSecretAnywhere(a *Author, name string) ([][]byte, error) {
	for _, s := range a.Instances() {
		if len(a.Secrets(s.ID)) < appspec.MaxSecrets-4 {
			return a.SetSecret(s.ID, someSecret(name, 1))
		}
	}
	id, raws, err := a.Create(appspec.Spec{Name: name})
	more, secretErr := a.SetSecret(id, someSecret(name, 1))
	return append(raws, more...), errors.Join(err, secretErr)
}

func (c *churn) fill(node int, k limitedKind, n int) {
	a := c.laptop(node)
	for i := range n {
		raws, err := k.add(a, fmt.Sprintf("n%d-%d", node, i))
		c.submit(node, raws, err)
	}
}

func twoEmptyNodes(t *testing.T) *churn {
	c := &churn{world: newWorld(t)}
	c.nodes = []Local{c.emptyNode(), c.emptyNode()}
	return c
}

func TestOnlyOneOfTwoLaptopsGetsTheLastPlace(t *testing.T) {
	for _, k := range []limitedKind{limitedInstances, limitedSecrets, limitedDevices,
		{name: "vouches", limit: MaxVouches, add: func(a *Author, name string) ([][]byte, error) {
			raw, err := SignVouch(a.key, a.state.network, appspec.Vouch{Node: pub(name)})
			return [][]byte{raw}, err
		}},
		{name: "bases", limit: MaxBasesPerPublisher, add: func(a *Author, name string) ([][]byte, error) {
			raw, err := stmt.SignBase(a.key, a.state.network, stmt.BaseBody{Name: name, CID: "c"}, 1, 1)
			return [][]byte{raw}, err
		}},
	} {
		t.Run(k.name, func(t *testing.T) {
			c := twoEmptyNodes(t)
			c.fill(0, k, k.limit-1)
			first, err := k.add(c.laptop(0), "first")
			c.check(err)
			second, err := k.add(c.laptop(0), "second")
			c.check(err)
			if err := c.nodes[0].CheckLimits(append(c.peek(first), c.peek(second)...)); !errors.Is(err, ErrQuota) {
				t.Errorf("both in one request: %v", err)
			}
			c.submit(0, first, nil)
			c.submit(0, first, nil) // a client may repeat its request
			if err := c.nodes[0].CheckLimits(c.peek(second)); !errors.Is(err, ErrQuota) {
				t.Errorf("the second: %v", err)
			}
		})
	}
}

// The merge would accept more, and push out another record.
func TestAnAuthorSignsNothingPastALimit(t *testing.T) {
	for _, k := range []limitedKind{limitedInstances, limitedSecrets, limitedDevices} {
		c := twoEmptyNodes(t)
		c.fill(0, k, k.limit)
		if _, err := k.add(c.laptop(0), "a"); !errors.Is(err, ErrQuota) || k.count(c.nodes[0].View()) != k.limit {
			t.Errorf("%s: %v with %d", k.name, err, k.count(c.nodes[0].View()))
		}
	}
}

func TestNothingIsLostWhenBothSidesOfASplitHaveReachedALimit(t *testing.T) {
	for _, k := range []limitedKind{limitedInstances, limitedSecrets} {
		t.Run(k.name, func(t *testing.T) {
			c := twoEmptyNodes(t)
			c.fill(0, k, k.limit)
			c.fill(1, k, k.limit)
			own := c.nodes[1].View().Instances()[0].ID
			c.merge(c.nodes[0].State, c.nodes[1].OwnerStatements(pub("olga")))
			if got := k.count(c.nodes[0].View()); got != 2*k.limit {
				t.Fatalf("%d of %d are left", got, 2*k.limit)
			}
			// The owner can still change and delete, even on the node that is behind.
			a := c.laptop(0)
			raws, err := a.Set(own, func(s *appspec.Spec) { s.Replicas = 2 })
			c.submit(1, raws, err)
			for _, s := range a.Secrets(own) {
				raws, err = a.SetSecret(own, someSecret(s.Name, 2))
				c.submit(0, raws, err)
			}
			c.remove(a, 1, own)
		})
	}
}

// Each of these commands has read the state before any of them submits, so no page subsumes another.
func TestCommandsAtTheSameMomentNeverCloseTheirOwner(t *testing.T) {
	c := twoEmptyNodes(t)
	node, accepted := c.nodes[0], 0
	for range MaxInstances {
		if _, raws, err := c.laptop(1).Create(appspec.Spec{Name: "box"}); node.CheckRounds(c.peek(raws)) == nil {
			c.submit(0, raws, err)
			accepted++
		}
	}
	if got := len(node.View().Instances()); got != accepted || accepted < 200 {
		t.Fatalf("%d of %d accepted instances count", got, accepted)
	}
	c.remove(c.laptop(0), 0, node.View().Instances()[0].ID)
}
