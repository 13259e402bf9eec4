package main

import (
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
)

func TestANodeWithoutTheNewestBaseNamesAnOutdatedOne(t *testing.T) {
	r := newDataRig(t)
	r.must(r.cfg.Store.Use(r.ctx, func(s *store.Store) error {
		root, err := s.Pack(r.ctx, r.pack)
		r.must(err)
		putBase := func(version string) cid.Cid {
			b, err := s.Base(r.ctx, root.Base)
			r.must(err)
			b.Packages = []string{"linux-image-test " + version + " amd64"}
			id, err := s.PutBase(r.ctx, *b, r.key)
			r.must(err)
			return id
		}
		newest := putBase("6.12")
		r.must(packs.PushToEntry(r.ctx, r.c, newest, "base"))
		_, err = r.c.API().ImportBase(r.ctx, api.BaseRequest{Name: formfile.Debian13, CID: newest.String()})
		r.must(err)
		root.Base = putBase("6.1")
		r.pack, err = s.PutPack(r.ctx, *root, r.key)
		return err
	}))
	r.shipWithRows(ship.Settings{})
	r.cfg.Route.Socket = r.procs[1].socket()
	r.dial()
	testwait.Until(t, 2*time.Minute, "the second node to know the kernel", func() bool { return r.instance("db").NewerKernel == "6.12" })
}
