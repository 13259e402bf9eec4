package verify

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/chain"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/fogvm/confidential/custody"
)

func (v Verifier) findInstance(ctx context.Context, target string) (*client.Client, api.Instance, error) {
	ref, err := client.ParseWholeRef(target)
	if err != nil {
		return nil, api.Instance{}, err
	}
	c, err := v.Connect(ctx)
	if err != nil {
		return nil, api.Instance{}, err
	}
	i, err := c.FindWhole(ctx, ref)
	if client.ExitCode(err) == api.ExitNotFound {
		if _, isChain, _ := readChainFile(target); isChain { // otherwise err says all
			err = usererr.Errorf(api.ExitNotFound, "there is no instance %s", target).Hint("for the file of that name: {form verify ./%s}", target)
		}
	}
	return c, i, err
}

// VerifyInstance is Verify for a Target that must not be taken for a file or a URL. It ignores Require.
func (v Verifier) VerifyInstance(ctx context.Context, r Request) (Result, error) {
	c, i, err := v.findInstance(ctx, r.Target)
	if err != nil {
		return Result{}, err
	}
	want := chain.Expected{Owner: r.Owner}
	if self, err := c.OwnerFilter(); err != nil {
		return Result{}, err
	} else if want.Owner.IsZero() && self != nil && *self == i.Owner {
		want.Owner = *self
	}
	collected, err := collectChain(ctx, c, i)
	if err != nil {
		return Result{}, err
	}
	return v.verifyChain(ctx, r, collected, want, true)
}

// collectChain leaves out the claims of dead nodes.
func collectChain(ctx context.Context, c *client.Client, i api.Instance) (*chain.Chain, error) {
	network, err := c.Network(ctx)
	if err != nil {
		return nil, err
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return nil, err
	}
	id, err := appspec.ParseDocID(i.ID)
	if err != nil || self.Network.NetworkID() != network {
		return nil, usererr.Errorf(api.ExitNotAllowed, "the peer's answers do not fit network %s", network.Short()).
			Hint("do not trust this peer; choose another with --peer")
	}
	raws, err := c.API().MeshStatements(ctx, i.Owner)
	if err != nil {
		return nil, err
	}
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return nil, err
	}
	state := crdt.NewState(network, self.Network.Root, crdt.NewModel())
	for _, raw := range raws {
		_, _ = state.Apply(raw, time.Time{}) // some are stale; the check notices if one is missing
	}
	isAlive := func(claim crdt.Claim) bool {
		return !slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Key == claim.Node && n.Live == "dead" })
	}
	statements := state.ChainStatements(id, isAlive)
	collected := &chain.Chain{Name: self.Network.Name, Root: self.Network.Root, Settings: self.Network.Settings(), Instance: i.ID, Statements: statements}
	if spec, _ := state.View().Instance(i.ID); spec.IsConfidential() {
		collectEvidence(ctx, c, collected, spec.Pack,
			slices.DeleteFunc(slices.Clone(state.View().Claims(i.ID)), func(claim crdt.Claim) bool { return !isAlive(claim) }))
	}
	return collected, ctx.Err()
}

// evidenceTimeout limits the wait for one node's evidence.
const evidenceTimeout = 20 * time.Second

// collectEvidence asks the node of each claim. The check notices evidence that is missing.
func collectEvidence(ctx context.Context, c *client.Client, into *chain.Chain, pack string, claims []crdt.Claim) {
	answers := make([][]custody.Request, len(claims))
	var asking sync.WaitGroup
	for n, claim := range claims {
		asking.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, evidenceTimeout)
			defer cancel()
			node, err := c.APIOf(ctx, claim.Node)
			if err == nil {
				answers[n], err = node.Evidence(ctx, into.Instance)
			}
			if err != nil {
				progress.Warn(ctx, KindVerify, "node %s gives no evidence: %v", claim.Node.Short(), err)
			}
		})
	}
	asking.Wait()
	for n, claim := range claims {
		at := slices.IndexFunc(answers[n], func(r custody.Request) bool {
			return r.Evidence.Node == claim.Node && r.Evidence.Launch.Slot == claim.Slot
		})
		if at < 0 || !chain.IsRunning(claim) {
			continue
		}
		into.Evidence = append(into.Evidence, answers[n][at].Evidence)
		if roots, err := answers[n][at].Roots.Only(pack); err == nil {
			into.Booted = roots
		}
	}
}

// Publish makes the ingress nodes, or a confidential guest, serve an instance's chain at its site, or stop that.
// It restarts nothing.
func (v Verifier) Publish(ctx context.Context, target string, public bool) (isConfidential bool, err error) {
	if isPath(target) {
		return false, usererr.Errorf(api.ExitUsage, "only the chain of an instance can be published, and %s is none", target).
			Hint("to list your instances: {form ls}")
	}
	c, i, err := v.findInstance(ctx, target)
	if err != nil {
		return false, err
	}
	if err := c.RequireOwner(i); err != nil {
		return false, err
	}
	au, err := c.LoadAuthorFor(ctx, i.ID)
	if err != nil {
		return false, err
	}
	spec, _ := client.FindSpec(au, i.ID)
	if _, hasSite := reach.SitePort(&spec); public && !hasSite && len(reach.DomainPorts(&spec)) == 0 {
		return false, usererr.Errorf(api.ExitUsage, "%s has no public site that could serve its chain", i.Name).
			Hint("write it to a file instead: {form verify %s --export %[1]s.chain}", i.Name)
	}
	raws, err := au.Set(i.ID, func(s *appspec.Spec) { s.PublicChain = public })
	if err != nil {
		return false, client.ExplainSignError("sign the change of "+i.Name, i.Name, err)
	}
	if len(raws) > 0 {
		_, err = c.API().Submit(ctx, raws)
	}
	return spec.IsConfidential(), err
}
