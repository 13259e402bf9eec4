package publicsites

import (
	"net/http"
	"sync"
	"sync/atomic"

	"github.com/formthefog/formation/cmd/internal/protocol/chain"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/chainfile"
	"github.com/formthefog/formation/wg/ingress"
)

// publicChains serves the chain of each site whose owner has asked for that. A chain has no root of
// the pack, which would entitle its reader to a private pack.
type publicChains struct {
	network chain.Chain // without an instance
	state   *statesync.Replica
	// bySite is replaced with each view. So however many strangers ask, a chain is made once for each.
	bySite atomic.Pointer[map[string]func() ([]byte, error)]
}

func (p *publicChains) update(v *crdt.View, served ingress.Desired, dead map[stmt.Key]bool) {
	bySite := map[string]func() ([]byte, error){}
	for name, site := range served.Sites {
		if spec, _ := v.Instance(site.Instance); !spec.PublicChain || site.PassThrough { // a confidential guest serves its own
			continue
		}
		bySite[name] = sync.OnceValues(func() ([]byte, error) {
			c := p.network
			c.Instance = site.Instance
			c.Statements = p.state.ChainStatements(c.Instance, func(c crdt.Claim) bool { return !dead[c.Node] && !v.IsFromEarlierBoot(c) })
			return c.Encode()
		})
	}
	p.bySite.Store(&bySite)
}

// serve reports whether it has answered. The apps of other sites get the request.
func (p *publicChains) serve(w http.ResponseWriter, r *http.Request, host string) bool {
	bySite := p.bySite.Load()
	if r.URL.Path != chainfile.Path || bySite == nil || (*bySite)[host] == nil {
		return false
	}
	data, err := (*bySite)[host]()
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return true
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-cache")
	_, _ = w.Write(data) // the visitor may have left
	return true
}
