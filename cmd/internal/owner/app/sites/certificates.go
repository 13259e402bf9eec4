package sites

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/owndomain"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitecert"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// certificates are those that the caller has brought.
type certificates struct {
	c       *client.Client
	key     ed25519.PrivateKey
	owner   stmt.Key
	network stmt.NetworkID
	view    *crdt.View
	byHost  map[string]crdt.Sealed
}

func loadCertificates(ctx context.Context, c *client.Client) (cs certificates, err error) {
	if cs.key, err = c.Key(); err != nil {
		return cs, err
	}
	cs.c, cs.owner = c, stmt.KeyOf(cs.key) // a limited key has none
	if cs.network, err = c.Network(ctx); err != nil {
		return cs, err
	}
	raws, err := c.API().SealedStatements(ctx, cs.owner)
	cs.view = client.ViewOf(cs.network, stmt.Key{}, raws)
	cs.byHost = sitecert.List(cs.view, cs.owner)
	return cs, err
}

// listIngresses returns the nodes that could use a certificate, and those of them that are the owner's. Any node can say
// that. Its word counts only where it could read the owner's secrets anyway.
func (cs certificates) listIngresses(ctx context.Context) (all, own []stmt.Key, err error) {
	c := cs.c
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return nil, nil, err
	}
	isProven, err := hosting.Verify(ctx, c, appspec.Spec{Owner: cs.owner, Operators: []stmt.Key{cs.owner}})
	if err != nil {
		return nil, nil, err
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return nil, nil, err
	}
	trustsAll := !self.Network.Public && !self.Network.Open && !slices.ContainsFunc(au.Instances(), func(s appspec.Spec) bool { return len(s.Operators) > 0 })
	nodes, err := c.API().Nodes(ctx)
	for _, n := range nodes {
		if _, isIngress := n.Labels[nodelabel.Ingress]; !isIngress {
			continue
		}
		isConfirmed := slices.ContainsFunc(au.Devices(), func(d crdt.Device) bool { return d.Node && d.Key == n.Key })
		saysSo := slices.Contains(n.Operators, cs.owner) || nodelabel.IsOperatorIn(n.Labels, cs.owner)
		all = append(all, n.Key)
		if isConfirmed || isProven(n.Key) || saysSo && trustsAll || n.Self && c.IsLocal() {
			own = append(own, n.Key)
		}
	}
	return all, own, err
}

// chooseReaders returns the nodes that get a host's new key.
func (cs certificates) chooseReaders(ctx context.Context, host string, named []stmt.Key) ([]stmt.Key, error) {
	all, own, err := cs.listIngresses(ctx)
	if err != nil {
		return nil, err
	}
	if k, found := lists.Find(named, func(k stmt.Key) bool { return !slices.Contains(all, k) }); found {
		return nil, usererr.Errorf(api.ExitUsage, "%s is no ingress; nothing was changed", cs.c.NodeName(ctx, k)).Hint("to list the nodes: {form node ls}")
	}
	if len(named) > crdt.MaxSealedNodes {
		return nil, usererr.Errorf(api.ExitUsage, "at most %d nodes can have a key; nothing was changed", crdt.MaxSealedNodes).Hint("name fewer with --ingress")
	}
	kept := lists.Filter(cs.byHost[host].Nodes, func(k stmt.Key) bool { return slices.Contains(own, k) })
	readers := limitReaders(named, kept, own)
	losesIt := func(k stmt.Key) bool { return slices.Contains(all, k) && !slices.Contains(readers, k) }
	if k, found := lists.Find(cs.byHost[host].Nodes, losesIt); found && len(named) == 0 {
		return nil, usererr.Errorf(api.ExitUsage, "%s has the present certificate of %s, and would lose it; nothing was changed", cs.c.NodeName(ctx, k), host).
			Hint("name each ingress that gets the new key, as in --ingress %s", k.Short())
	}
	if len(readers) == 0 {
		return nil, usererr.Errorf(api.ExitNotAllowed,
			"an ingress can read the certificate's key, and form knows of none that is yours and has this version; nothing was changed").
			Hint("name one that you trust with --ingress NODE; to list the nodes: {form node ls}")
	}
	return readers, nil
}

func limitReaders(groups ...[]stmt.Key) []stmt.Key {
	all := lists.Unique(slices.Concat(groups...))
	return all[:min(len(all), crdt.MaxSealedNodes)]
}

// signNew returns the statements that give a host a certificate.
func (cs certificates) signNew(ctx context.Context, i api.Instance, r Addition) ([][]byte, error) {
	if err := cs.c.RequireOwnersKey("certificate"); err != nil {
		return nil, err
	} else if i.Confidential {
		return nil, usererr.Errorf(api.ExitUsage, "%s is confidential, so the key of its site never leaves its guest", i.Name).Hint("omit --cert and --key")
	}
	readers, err := cs.chooseReaders(ctx, r.Host, r.Ingresses)
	if err != nil {
		return nil, err
	}
	if !sitecert.HasRoom(cs.view, cs.owner, r.Host) {
		return nil, usererr.Errorf(api.ExitFailed, "you have brought certificates for %d hosts, which is the limit", sitecert.MaxHosts).
			Hint("omit --cert, so that the ingress gets one")
	}
	if leaf := r.Certificate.Leaf; len(r.Certificate.Certificate) == 1 && !bytes.Equal(leaf.RawIssuer, leaf.RawSubject) {
		progress.Warn(ctx, owndomain.Kind, "the file has no intermediate certificate, so only clients that trust %.100q itself accept it\n"+
			"hint: unless that is a root, as at Cloudflare, repeat the command with the whole chain, such as fullchain.pem", leaf.Issuer)
	}
	registers, err := sitecert.Seal(cs.view, cs.owner, r.Host, r.Certificate, readers)
	if err != nil {
		return nil, err
	}
	return cs.sign(registers)
}

func (cs certificates) sign(registers []crdt.Sealed) (raws [][]byte, _ error) {
	for _, r := range registers {
		raw, err := crdt.SignSealed(cs.key, cs.network, r)
		if errors.Is(err, stmt.ErrTooLarge) {
			return nil, usererr.Errorf(api.ExitUsage, "the certificate with its key, or its issuers, would take more than 8 KiB; nothing was changed").
				Hint("order one with fewer names, or with an ECDSA key")
		} else if err != nil {
			return nil, err
		}
		raws = append(raws, raw)
	}
	return raws, nil
}

// confirmCertificate fails if another machine has written the same register meanwhile.
func confirmCertificate(ctx context.Context, c *client.Client, host string, cert *tls.Certificate) error {
	cs, err := loadCertificates(ctx, c)
	if err != nil {
		return err
	}
	r := cs.byHost[host]
	if stored, err := sitecert.Open(cs.view, r, cs.key); err != nil || !slices.EqualFunc(stored.Certificate, cert.Certificate, slices.Equal) {
		return usererr.Errorf(api.ExitFailed, "another change of your certificates came first").Hint("run the command again")
	}
	cs.noteReaders(ctx, r)
	return nil
}

func (cs certificates) noteReaders(ctx context.Context, r crdt.Sealed) {
	progress.Note(ctx, owndomain.Kind, "%s has your certificate until %s; these nodes can read its key: %s",
		r.Name, time.Unix(r.Expires, 0).UTC().Format(time.DateOnly),
		lists.Join(r.Nodes, ", ", func(k stmt.Key) string { return cs.c.NodeName(ctx, k) }))
}

// signRemoval returns the statements that remove a host's certificate, if it has one.
func signRemoval(ctx context.Context, c *client.Client, host string) ([][]byte, error) {
	cs, err := loadCertificates(ctx, c)
	if _, exists := cs.byHost[host]; err != nil || !exists {
		return nil, err
	}
	return cs.sign(sitecert.Clear(cs.view, cs.owner, host))
}

// ShareCertificates gives the caller's certificates to its own ingress nodes that have come since. A failure is a warning.
func ShareCertificates(ctx context.Context, c *client.Client) {
	cs, err := loadCertificates(ctx, c)
	if err == nil && len(cs.byHost) > 0 {
		err = cs.share(ctx)
	}
	if err != nil && ctx.Err() == nil {
		progress.Warn(ctx, owndomain.Kind, "a new ingress may lack your certificates: %v\nhint: to try again: {form domain check}", err)
	}
}

func (cs certificates) share(ctx context.Context) error {
	all, own, err := cs.listIngresses(ctx)
	if err != nil {
		return err
	}
	for _, host := range slices.Sorted(maps.Keys(cs.byHost)) {
		r := cs.byHost[host]
		kept := lists.Filter(r.Nodes, func(k stmt.Key) bool { return slices.Contains(all, k) })
		readers := limitReaders(kept, own)
		if len(readers) == len(kept) {
			continue
		}
		if r, err = sitecert.Share(r, cs.key, readers); err != nil {
			return err
		}
		raws, err := cs.sign([]crdt.Sealed{r})
		if err != nil {
			return err
		}
		if _, err := cs.c.API().Submit(ctx, raws); err != nil {
			return err
		}
		cs.noteReaders(ctx, r)
	}
	return nil
}
