// Package gateway downloads a pack from an IPFS trustless gateway, such as formd's or kubo's.
//
// Guarantees: it needs no key and no swarm, and trusts the gateway with nothing. The CID in the URL
// names the pack, and the store verifies every block and both signatures. Each request is limited in
// size and time. A failed request is repeated, and a failed download continues at the next Pull.
//
// Not guaranteed: that the pack's author deserves trust, or that the download is private.
package gateway

import (
	"context"
	"errors"
	"net/url"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/store"
)

// RootHeader is the header in which formd's gateway names the IPFS root of a requested pack.
const RootHeader = "Formation-Ipfs-Root"

// KindPull is the kind of this package's events.
const KindPull progress.Kind = "pull"

// IsURL reports whether text is meant as a pack at a gateway: an HTTP or HTTPS address with /ipfs/ in
// its path, or of the form CID.ipfs.HOST. Pull checks the rest.
func IsURL(text string) bool {
	_, _, ok := splitURL(text)
	return ok
}

// splitURL returns the address below which the gateway serves /ipfs/, and the text after that.
func splitURL(text string) (gateway *url.URL, name string, ok bool) {
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" {
		return nil, "", false
	}
	gateway = &url.URL{Scheme: u.Scheme, User: u.User, Host: u.Host}
	if gateway.Path, name, ok = strings.Cut(u.Path, "/ipfs/"); ok {
		return gateway, strings.TrimSuffix(name, "/"), true
	}
	gateway.Path = ""
	name, gateway.Host, ok = strings.Cut(u.Host, ".ipfs.")
	return gateway, name + strings.TrimSuffix(u.Path, "/"), ok && gateway.Host != "" && strings.HasPrefix(name, "baf")
}

func parseURL(text string) (*url.URL, cid.Cid, error) {
	const example = "a pack's address looks like https://example.org/ipfs/bafyrei…; {form pack publish} prints it"
	gateway, name, ok := splitURL(text)
	if !ok {
		return nil, cid.Undef, usererr.Errorf(api.ExitUsage, "the URL is not the address of a pack at an IPFS gateway").Hint(example)
	}
	id, err := cid.Decode(name)
	if err != nil || store.CheckCID(id) != nil || id.Type() != cid.DagCBOR {
		return nil, cid.Undef, usererr.Errorf(api.ExitUsage, "%.80q in the URL is not the CID of a pack", name).Hint(example)
	}
	return gateway, id, nil
}

// Pull downloads the pack at a URL into s, pins it, and returns the pack's CID. The URL names the
// pack's IPFS root or, at a formd, the pack itself. Errors carry hints and an exit code.
func Pull(ctx context.Context, s *store.Store, address string) (cid.Cid, error) {
	return pull(ctx, s.Pull, address, defaultPatience)
}

// PullWithPackages is Pull, and also downloads the packages for a rebuild, if the IPFS root lists any.
func PullWithPackages(ctx context.Context, s *store.Store, address string) (cid.Cid, error) {
	return pull(ctx, s.PullWithPackages, address, defaultPatience)
}

// puller is a store's Pull or PullWithPackages.
type puller func(context.Context, cid.Cid, store.BlockGetter, func(store.Progress)) (cid.Cid, error)

func pull(ctx context.Context, download puller, address string, p patience) (cid.Cid, error) {
	gateway, id, err := parseURL(address)
	if err != nil {
		return cid.Undef, err
	}
	task := progress.Start(ctx, KindPull, "pulling "+phrase.ShortCID(id.String()))
	defer task.Done()
	src := newSource(gateway, p)
	defer src.client.CloseIdleConnections()
	root, err := src.findIPFSRoot(ctx, id)
	if err == nil {
		id, err = download(ctx, root, src.getBlock, func(p store.Progress) { task.Progress(p.Done, p.Total) })
	}
	if err != nil {
		return cid.Undef, explain(ctx, gateway, err)
	}
	return id, nil
}

// findIPFSRoot returns id, or if id is a pack, an IPFS root that links to that pack.
func (g *source) findIPFSRoot(ctx context.Context, id cid.Cid) (cid.Cid, error) {
	data, header, err := g.get(ctx, id)
	if err != nil {
		return cid.Undef, err
	}
	_, unsigned := store.ReadIPFSRoot(id, data)
	root, err := cid.Decode(header.Get(RootHeader))
	if !errors.Is(unsigned, store.ErrUnsigned) || err != nil || store.CheckCID(root) != nil {
		return id, unsigned
	}
	if data, err = g.getBlock(ctx, root); err != nil {
		return cid.Undef, err
	}
	if pack, err := store.ReadIPFSRoot(root, data); err != nil || pack != id {
		return cid.Undef, errWrongPack
	}
	return root, nil
}

var errWrongPack = errors.New("the gateway offers another pack than the one in the URL")

func explain(ctx context.Context, gateway *url.URL, err error) error {
	const tryAnother = "try another gateway; the CID stays the same"
	failed := func(code int) *usererr.Error { return usererr.Errorf(code, "pull from %s: %w", gateway.Host, err) }
	var status *statusError
	var broken *transportError
	switch isStatus := errors.As(err, &status); {
	case ctx.Err() != nil:
		return ctx.Err()
	case errors.Is(err, store.ErrUnsigned):
		return failed(api.ExitUsage).Hint("IPFS keeps the signatures under the pack's IPFS root, so put that CID into the URL").
			Hint("the publisher gets that CID from {form pack inspect}")
	case errors.Is(err, store.ErrCorrupt), errors.Is(err, store.ErrTooLarge), errors.Is(err, errWrongPack):
		return failed(api.ExitUsage).Hint("check the CID, or " + tryAnother)
	case isStatus && status.isAbsent():
		return failed(api.ExitNotFound).Hint("a node serves only packs that it has and that are published; ask the publisher, or " + tryAnother)
	case isStatus && status.isForbidden():
		return failed(api.ExitNotAllowed).Hint(tryAnother)
	case isStatus, errors.As(err, &broken):
		return failed(api.ExitUnreachable).Hint("check the address, and repeat the command; the download continues where it stopped")
	}
	return failed(api.ExitFailed)
}
