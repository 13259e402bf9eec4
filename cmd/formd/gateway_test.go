package main

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/node/replicas/published"
	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/publish"
	"github.com/formthefog/formation/cmd/internal/owner/app/readers"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/gateway"
	"github.com/formthefog/formation/cmd/internal/protocol/packproof"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// pullFrom downloads a pack into an empty store, as a stranger does.
func (r *dataRig) pullFrom(p *proc, pack cid.Cid) error {
	return (&verbs.Store{Dir: r.t.TempDir()}).Use(r.ctx, func(s *store.Store) error {
		_, err := gateway.Pull(r.ctx, s, "http://"+p.describe().Gateway+"/ipfs/"+pack.String())
		return err
	})
}

func (r *dataRig) publish(pack cid.Cid) (publish.Publication, error) {
	plan, err := publish.NewPlan(r.ctx, r.c, publish.Request{Pack: pack})
	if err != nil {
		return publish.Publication{}, err
	}
	return publish.Apply(r.ctx, r.c, plan)
}

// Both nodes have the default address for their gateway.
func TestAPrivatePackIsPublishedAndWithdrawn(t *testing.T) {
	r := newDataRig(t)
	entry, host := r.procs[0], r.procs[1]
	if a, b := entry.describe().Gateway, host.describe().Gateway; a == b {
		t.Fatalf("the gateways are %s and %s", a, b)
	}
	wantExit := func(exit int, what string, procs ...*proc) {
		t.Helper()
		for _, p := range procs {
			testwait.Until(t, time.Minute, what, func() bool { return verbs.ExitCode(r.pullFrom(p, r.pack)) == exit })
		}
	}
	r.shipWithRows(ship.Settings{On: hostsOf(host)})
	wantExit(api.ExitNotFound, "the host hides the unpublished pack", host)

	other := r.newMember(host)
	if _, err := other.publish(r.pack); err == nil {
		t.Error("an owner who knows only its CID publishes the private pack")
	}

	p, err := r.publish(r.pack)
	r.must(err)
	if p.URL != "http://"+entry.describe().Gateway+"/ipfs/"+p.IPFSRoot || !p.Kept {
		t.Errorf("got %+v", p)
	}
	r.must(r.pullFrom(entry, r.pack))
	wantExit(api.ExitOK, "the host serves the published pack", host)
	entry.terminate()
	entry.start()
	r.must(r.pullFrom(entry, r.pack))
	r.dial()

	limited := &dataRig{t: t, ctx: r.ctx, cfg: r.cfg}
	key := nodetest.NewKey(t)
	limited.cfg.ActsFor, limited.cfg.Key = stmt.KeyOf(r.key), func() (ed25519.PrivateKey, error) { return key, nil }
	limited.dial()
	if _, err := limited.publish(r.pack); verbs.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("a limited key publishes: %v", err)
	}
	if err := publish.Withdraw(r.ctx, other.c, r.pack); verbs.ExitCode(err) != api.ExitNotFound {
		t.Errorf("another owner withdraws the pack: %v", err)
	}

	r.must(publish.Withdraw(r.ctx, r.c, r.pack))
	if err := r.pullFrom(entry, r.pack); verbs.ExitCode(err) != api.ExitNotFound {
		t.Errorf("after the withdrawal: %v", err)
	}
	wantExit(api.ExitNotFound, "the host hides the withdrawn pack", host)
	if noted, err := publish.ListLocal(r.cfg.Store); err != nil || len(noted) > 0 {
		t.Errorf("form still lists %v, %v", noted, err)
	}
}

func TestPackagesArePublishedOnlyOnRequest(t *testing.T) {
	r := newDataRig(t)
	install, file := make(rootnode.Digest, 32), filepath.Join(t.TempDir(), "packages")
	r.must(os.WriteFile(file, []byte(strings.Repeat("a package of 20 bytes", 100_000)), 0o600))
	r.must(r.cfg.Store.Use(r.ctx, func(s *store.Store) error {
		root, err := s.Pack(r.ctx, r.pack)
		r.must(err)
		root.Source = &rootnode.SourceRecord{Digest: install, Installs: []rootnode.Digest{install}}
		r.pack, err = s.PutPack(r.ctx, *root, r.key)
		r.must(err)
		kept, err := s.AddImage(r.ctx, file, "packages", "raw")
		r.must(err)
		return s.KeepPackages(install, kept)
	}))
	pullPackages := func(url string) error {
		return (&verbs.Store{Dir: t.TempDir()}).Use(r.ctx, func(s *store.Store) error {
			if _, err := gateway.PullWithPackages(r.ctx, s, url); err != nil {
				return err
			}
			_, err := s.KeptPackages(install)
			return err
		})
	}
	plain, err := r.publish(r.pack)
	r.must(err)
	if plain.Packages || !errors.Is(pullPackages(plain.URL), store.ErrNotFound) {
		t.Errorf("a plain publication has the packages: %+v", plain)
	}
	plan, err := publish.NewPlan(r.ctx, r.c, publish.Request{Pack: r.pack, Packages: true})
	r.must(err)
	p, err := publish.Apply(r.ctx, r.c, plan)
	r.must(err)
	if !p.Packages || p.IPFSRoot != plan.Packages.String() {
		t.Fatalf("got %+v", p)
	}
	r.must(pullPackages(p.URL))
	r.must(pullPackages(strings.Replace(p.URL, p.IPFSRoot, p.Pack, 1)))
	if again, err := r.publish(r.pack); err != nil || again != p {
		t.Errorf("publishing again gives %+v, %v", again, err)
	}
	r.must(publish.Withdraw(r.ctx, r.c, r.pack))
	if err := pullPackages(p.URL); verbs.ExitCode(err) != api.ExitNotFound {
		t.Errorf("after the withdrawal: %v", err)
	}
}

func TestGarbageCollectionKeepsAPackWhileItIsPublished(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	s, err := store.Open(store.Config{Dir: filepath.Join(t.TempDir(), "store")})
	check(err)
	defer s.Close()
	ctx, key, state := context.Background(), nodetest.NewKey(t), crdt.NewState(stmt.NetworkID{}, stmt.Key{}, crdt.NewModel())
	pack := (&client{t: t, owner: key, store: s}).pack("kept")
	check(s.Unpin(ctx, pack))
	block, err := s.Blocks().Get(ctx, pack)
	check(err)
	keeper := publishingKeeper{s, published.NewCatalogue(published.Config{
		Store: s, View: state.View, Offer: func() uint64 { return 0 }, Logger: slog.New(slog.NewTextHandler(os.Stderr, nil)),
		Accepts: func(stmt.Key) bool { return true }, IsLimited: func(stmt.Key) bool { return false },
	})}
	for _, p := range []crdt.Publication{{Pack: pack.String(), Proof: packproof.Compute(stmt.KeyOf(key), block.RawData())}, {Seq: 1}} {
		raw, err := crdt.SignPublication(key, stmt.NetworkID{}, p)
		check(err)
		_, err = state.Apply(raw, time.Time{})
		check(err)
		_, err = keeper.GC(ctx, func() []cid.Cid { return nil })
		check(err)
		if has, err := s.Complete(ctx, pack); err != nil || has != (p.Pack != "") {
			t.Errorf("after %+v, the store has the pack: %t, %v", p, has, err)
		}
	}
}

func TestNothingBecomesPublicUnannounced(t *testing.T) {
	r := newDataRig(t)
	var commit cid.Cid
	r.must(r.cfg.Store.Use(r.ctx, func(s *store.Store) error {
		root, err := s.Pack(r.ctx, r.pack)
		if err == nil {
			root.Parent = &r.pack
			commit, err = s.PutPack(r.ctx, *root, r.key)
		}
		return err
	}))
	if _, err := publish.NewPlan(r.ctx, r.c, publish.Request{Pack: commit}); err == nil || !strings.Contains(err.Error(), "every earlier commit") {
		t.Errorf("publishing a commit: %v", err)
	}
	_, err := publish.NewPlan(r.ctx, r.c, publish.Request{Pack: commit, History: true})
	r.must(err)

	r.shipWithRows(ship.Settings{On: hostsOf(r.procs[0])})
	anybodyReads := func() string {
		audience, err := readers.FindAudience(r.ctx, r.c, r.instance("db"))
		r.must(err)
		return fmt.Sprint(slices.DeleteFunc(audience.Readers, func(r readers.Reader) bool { return r.Kind != readers.ReaderAnybody }))
	}
	if got := anybodyReads(); got != "[]" {
		t.Errorf("anybody reads a private app: %s", got)
	}
	plan, err := publish.NewPlan(r.ctx, r.c, publish.Request{Pack: r.pack})
	r.must(err)
	_, err = publish.Apply(r.ctx, r.c, plan)
	r.must(err)
	r.must(edit.Spec(r.ctx, r.c, r.instance("db"), func(s *appspec.Spec) { s.PublicChain = true }))
	if got := anybodyReads(); !strings.Contains(got, "its pack") || !strings.Contains(got, "its settings") {
		t.Errorf("anybody reads only: %s", got)
	}
}
