package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/owner/pack/verify"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/chain"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/chainfile"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

func TestAnIngressServesAChainOnlyWhileItsOwnerWantsThat(t *testing.T) {
	r := newDataRig(t)
	web := fmt.Sprintf("127.0.0.1:%d", freePublicPort(t))
	r.procs = append(r.procs, newProc(t, "--join", r.procs[0].ticket(), "--ingress", "--ingress-http", web, "--ingress-https", "off", "--ingress-domain", "example.org").start())
	r.exposePack()
	r.shipWithRows(ship.Settings{On: hostsOf(r.procs[1])})
	site := "db." + names.Label(stmt.KeyOf(r.key)) + ".example.org"
	var served *chain.Chain
	waitForChain := func(want bool) {
		t.Helper()
		testwait.UntilNil(t, time.Minute, "the ingress", func() error {
			request, err := http.NewRequestWithContext(r.ctx, http.MethodGet, "http://"+web+chainfile.Path, nil)
			r.must(err)
			request.Host, request.Close = site, true
			response, err := http.DefaultClient.Do(request)
			r.must(err)
			defer response.Body.Close()
			data, err := io.ReadAll(response.Body)
			r.must(err)
			if served, err = chain.Decode(data); response.StatusCode != http.StatusOK || (err == nil) != want {
				return fmt.Errorf("%s: %.80q", response.Status, data)
			}
			return nil
		})
	}
	waitForChain(false) // the app answers

	verifierOf := func(r *dataRig) verify.Verifier {
		return verify.Verifier{Store: r.cfg.Store, Connect: func(context.Context) (*verbs.Client, error) { return r.c, nil }}
	}
	job := r.newMember(r.procs[0])
	r.must(admin.SetDevice(r.ctx, r.c, crdt.Device{Key: stmt.KeyOf(job.key), May: "all"}))
	job.cfg.ActsFor = stmt.KeyOf(r.key)
	job.dial()
	if _, err := verifierOf(job).Publish(r.ctx, "db", true); verbs.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("a limited key publishes the chain: %v", err)
	}

	before := r.instance("db").Replicas[0]
	_, err := verifierOf(r).Publish(r.ctx, "db", true)
	r.must(err)
	waitForChain(true)
	report := chain.Check(served, chain.Expected{Owner: stmt.KeyOf(r.key), Site: site})
	failed := slices.DeleteFunc(report.Links, func(l chain.Link) bool { return l.Verdict != chain.Failed })
	if len(failed) != 1 || failed[0].Kind != chain.KindClaim || report.Pack != r.pack.String() || len(served.Roots) > 0 {
		t.Errorf("only the fake VM should fail: %+v", failed)
	}

	// Another member gets the chain too, but not the private pack.
	done, err := verifierOf(r.newMember(r.procs[0])).Verify(r.ctx, verify.Request{Target: r.instance("db").ID})
	r.must(err)
	if done.Owner != stmt.KeyOf(r.key) || !slices.ContainsFunc(done.Links, func(l chain.Link) bool { return l.Kind == chain.KindFiles && l.Verdict == chain.Unchecked }) {
		t.Errorf("%+v", done.Links)
	}

	_, err = verifierOf(r).Publish(r.ctx, "db", false)
	r.must(err)
	waitForChain(false)
	if after := r.instance("db").Replicas[0]; !after.Ready || !after.StartedAt.Equal(*before.StartedAt) {
		t.Errorf("the replica was %+v, and is %+v", before, after)
	}
}

// exposePack makes port 8080 of the rig's pack a public site.
func (r *dataRig) exposePack() {
	r.must(r.cfg.Store.Use(r.ctx, func(s *store.Store) error {
		root, err := s.Pack(r.ctx, r.pack)
		if err == nil {
			root.Run.Expose = []rootnode.Port{{Port: 8080, Proto: "tcp", Public: true}}
			r.pack, err = s.PutPack(r.ctx, *root, r.key)
		}
		return err
	}))
}
