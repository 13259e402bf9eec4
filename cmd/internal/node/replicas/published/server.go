package published

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"github.com/ipfs/boxo/blockservice"
	"github.com/ipfs/boxo/blockstore"
	ipfs "github.com/ipfs/boxo/gateway"
	"github.com/ipfs/boxo/path"
	blocks "github.com/ipfs/go-block-format"
	"github.com/ipfs/go-cid"
	"github.com/ipfs/go-datastore"
	ipld "github.com/ipfs/go-ipld-format"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/formthefog/formation/cmd/internal/protocol/gateway"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/store"
)

// Limits of one request.
const (
	readTimeout = 10 * time.Second
	idleTimeout = 30 * time.Second
	maxDuration = time.Hour
	maxHeader   = 8 << 10
	maxDepth    = 64 // segments of a path through a pack; five levels of an image need 20
)

// NewServer returns the gateway. Serve it on a listener from LimitConnections.
func NewServer(c *Catalogue) (*http.Server, error) {
	// The block service has no exchange, so it cannot fetch.
	served := servedBlocks{blockstore.NewBlockstore(datastore.NewNullDatastore()), c}
	blocks, err := ipfs.NewBlocksBackend(blockservice.New(served, nil), ipfs.WithMaxTraversalDepth(maxDepth))
	if err != nil {
		return nil, fmt.Errorf("gateway: %w", err)
	}
	h := ipfs.NewHandler(ipfs.Config{
		NoDNSLink: true, DisableHTMLErrors: true, MaxRequestDuration: maxDuration, MetricsRegistry: prometheus.NewRegistry(),
	}, backend{blocks, served})
	return &http.Server{
		Handler: c.prepareRequests(h), ReadTimeout: readTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeader,
		ErrorLog: slog.NewLogLogger(c.cfg.Logger.Handler(), slog.LevelDebug),
	}, nil
}

// prepareRequests refuses /ipns/, for which boxo would ask DNS. It names the IPFS root of a requested
// pack, one with packages if there is any. It lets the gateway choose the order of a CAR file unless the
// request names one.
func (c *Catalogue) prepareRequests(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name, ok := strings.CutPrefix(r.URL.Path, "/ipfs/")
		first, rest, _ := strings.Cut(name, "/")
		id, err := cid.Decode(first)
		if !ok || err != nil {
			http.Error(w, "this gateway serves only published packs, at /ipfs/CID?format=car or ?format=raw", http.StatusNotFound)
			return
		}
		list := c.Current(r.Context())
		if p, isPack := list.Packs[id]; isPack && rest == "" {
			w.Header().Set(gateway.RootHeader, append(list.PackageRoots(id), p.Root.String())[0])
			if query := r.URL.Query(); query.Get("car-order") == "" && !strings.Contains(strings.Join(r.Header.Values("Accept"), ","), "order=") {
				query.Set("car-order", string(ipfs.DagOrderUnknown))
				r = r.Clone(r.Context())
				r.URL.RawQuery = query.Encode()
			}
		}
		next.ServeHTTP(w, r)
	})
}

// servedBlocks has the blocks of the catalogue's current list. The embedded blockstore is empty.
type servedBlocks struct {
	blockstore.Blockstore
	catalogue *Catalogue
}

// probe is the empty block that clients request to find out whether a gateway works.
var probe = cid.MustParse("bafkqaaa")

func (b servedBlocks) Get(ctx context.Context, c cid.Cid) (blocks.Block, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if c == probe {
		return newBlock(nil, probe)
	}
	data, err := b.catalogue.Current(ctx).blocks.Get(ctx, c)
	if err == nil {
		return newBlock(data, c)
	}
	if !errors.Is(err, store.ErrNotFound) { // strangers do not see the node's errors
		b.catalogue.cfg.Logger.Warn("cannot read a published block", "block", c, "err", err)
	}
	return nil, ipld.ErrNotFound{Cid: c}
}

func newBlock(data []byte, c cid.Cid) (blocks.Block, error) {
	b, err := blocks.NewBlockWithCid(data, c)
	if err != nil {
		return nil, err
	}
	return b, nil
}

func (b servedBlocks) GetSize(ctx context.Context, c cid.Cid) (int, error) {
	block, err := b.Get(ctx, c)
	if err != nil {
		return -1, err
	}
	return len(block.RawData()), nil
}

func (b servedBlocks) Has(ctx context.Context, c cid.Cid) (bool, error) {
	_, err := b.Get(ctx, c)
	if ipld.IsNotFound(err) {
		return false, nil
	}
	return err == nil, err
}

type backend struct {
	*ipfs.BlocksBackend
	blocks servedBlocks
}

// GetCAR answers 404 for an unknown block, where boxo would send an empty file. For a whole pack in any
// order it sends the file of form pack export, because no link leads from a pack to its signatures.
func (b backend) GetCAR(ctx context.Context, p path.ImmutablePath, params ipfs.CarParams) (ipfs.ContentPathMetadata, io.ReadCloser, error) {
	id, c := p.RootCid(), b.blocks.catalogue
	if _, err := b.blocks.Get(ctx, id); err != nil {
		return ipfs.ContentPathMetadata{}, nil, err
	}
	_, isPack := c.Current(ctx).Packs[id]
	if !isPack || len(p.Segments()) > 2 || params.Order != ipfs.DagOrderUnknown || params.Scope != ipfs.DagScopeAll || params.Duplicates.Bool() {
		return b.BlocksBackend.GetCAR(ctx, p, params)
	}
	r, w := io.Pipe()
	go func() {
		err := errors.New("the pack is no longer available")
		defer func() { w.CloseWithError(err) }()
		defer panics.Contain(panics.HTTP, nil)
		if failed := c.cfg.Store.Export(ctx, id, whilePublished{ctx, c, id, w}); failed != nil {
			c.cfg.Logger.Debug("a download has ended early", "pack", id, "err", failed)
			return
		}
		err = nil
	}()
	return ipfs.ContentPathMetadata{LastSegment: p}, r, nil
}

// whilePublished is a writer that fails once a pack is withdrawn.
type whilePublished struct {
	ctx       context.Context
	catalogue *Catalogue
	pack      cid.Cid
	w         io.Writer
}

func (w whilePublished) Write(p []byte) (int, error) {
	if _, ok := w.catalogue.Current(w.ctx).Packs[w.pack]; !ok {
		return 0, errors.New("the pack was withdrawn")
	}
	return w.w.Write(p)
}
