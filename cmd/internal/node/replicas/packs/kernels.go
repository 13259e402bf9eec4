package packs

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/ipfs/boxo/exchange"
	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// kernelsInterval is the time between two searches for the roots of unknown bases, and the limit of one.
const kernelsInterval = 20 * time.Second

// Kernels knows the kernels of the network's bases.
type Kernels struct {
	Store      *store.Store
	Publishers []stmt.Key // the trusted ones
	Session    func(ctx context.Context, from []peer.ID) (exchange.Fetcher, error)
	Logger     *slog.Logger

	versions sync.Map // by the CID of a base
}

// FindNewer implements api.Config.NewerKernel.
func (k *Kernels) FindNewer(v *crdt.View, arch, than string) (newest string) {
	for _, b := range v.Bases() {
		if !slices.Contains(k.Publishers, b.Publisher) || !slices.Contains(formfile.DebianBases(arch), b.Name) {
			continue
		}
		if version, _ := k.versionOf(b.CID); rootnode.IsNewerKernel(version, cmp.Or(newest, than)) {
			newest = version
		}
	}
	return newest
}

// Run asks the connected peers for the roots of the bases that this node does not store, so that every node gives
// the same answer.
func (k *Kernels) Run(ctx context.Context, view func() *crdt.View) {
	for range wakeup.Every(ctx, kernelsInterval) {
		for _, b := range view().Bases() {
			if !slices.Contains(k.Publishers, b.Publisher) {
				continue
			}
			if err := k.learnVersion(ctx, b.CID); err != nil {
				k.Logger.Debug("cannot read the root of a base", "base", b.Name, "err", err)
			}
		}
	}
}

func (k *Kernels) learnVersion(ctx context.Context, base string) error {
	id, err := cid.Decode(base)
	if _, isKnown := k.versionOf(base); isKnown || err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, kernelsInterval)
	defer cancel()
	session, err := k.Session(ctx, nil)
	if err != nil {
		return err
	}
	block, err := session.GetBlock(ctx, id)
	if err != nil {
		return err
	}
	_, b, err := store.ReadRoot(id, block.RawData())
	k.versions.Store(base, cmp.Or(b, &rootnode.Base{}).KernelPackageVersion()) // another try would bring the same bytes
	return err
}

func (k *Kernels) versionOf(base string) (version string, isKnown bool) {
	if version, ok := k.versions.Load(base); ok {
		return version.(string), true
	}
	id, err := cid.Decode(base)
	if err != nil {
		return "", false
	}
	b, err := k.Store.Base(context.Background(), id)
	if err != nil {
		return "", false
	}
	k.versions.Store(base, b.KernelPackageVersion())
	return b.KernelPackageVersion(), true
}
