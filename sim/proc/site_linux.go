package proc

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/sim/scenario"
)

// The nodes of a site. The first node is an ingress too. Only the two servers have room for the app.
const (
	ingressNode = 1
	serverA     = 2
	serverB     = 3
	witnessNode = 4
)

// siteDisk is the size of the app's disk and volumes together.
const siteDisk = 4 << 30

// siteFlags returns the flags that give a node its part in a site.
func siteFlags(n int) []string {
	small := []string{"--cpus", "1", "--memory", "128M", "--disk", "1G"}
	switch n {
	case 0, ingressNode:
		return append(small, "--ingress", "--ingress-http", nodeAddress(n).String()+":80",
			"--ingress-https", "off", "--ingress-acme", "internal", "--ingress-domain", "example.test")
	case serverA:
		return []string{"--cpus", "16", "--memory", "32G", "--disk", "200G"}
	case serverB:
		return []string{"--cpus", "2", "--memory", "2G", "--disk", "20G"}
	case witnessNode:
		return []string{"--witness"}
	}
	return small
}

// site is the app of workload.site, its visitor, and what has been seen of both.
type site struct {
	id           string
	visitor      *visitor
	faults       []fault
	longestStart time.Duration // of its VM
	// falseSince has what the status says wrongly now, and since when. longestFalse is the longest such time so far.
	falseSince   map[string]time.Time
	longestFalse time.Duration
}

// fault is a step that has hit a role. The visits until the next fault count for it.
type fault struct {
	what string
	at   time.Time
}

// openSite ships the site, and sends its visitor once it is whole.
func (r *run) openSite(ctx context.Context) error {
	const name = "site"
	spec := r.newSpec(name, 1, "", nil)
	spec.DiskBytes, spec.Replicate, spec.Copies, spec.Expose = siteDisk, appspec.ReplicateSync, 2, []string{fmt.Sprint(sitePort, "/tcp public")}
	spec.Labels = map[string]string{nodelabel.Volumes: nodelabel.VolumesKept, nodelabel.Copies: nodelabel.CopiesKept}
	spec.Operators = []stmt.Key{r.nodes[serverA].key, r.nodes[serverB].key, r.nodes[witnessNode].key}
	if err := r.shipThrough(ctx, r.ownerAt(0), r.nodes[serverA], spec); err != nil {
		return err
	}
	r.site = &site{id: r.ownerAt(0).named[name], falseSince: map[string]time.Time{}}
	i, err := r.awaitWholeSite(ctx)
	if err != nil {
		return err
	}
	address, err := url.Parse(i.Public[0].URL)
	if err != nil {
		return err
	}
	sw := r.h.namespaceOf(-1)
	if err := runCommand(ctx, "", ipInNamespace(sw, "address", "add", visitorAddress+"/24", "dev", "switch")...); err != nil {
		return err
	}
	r.site.visitor = startVisitor(sw, address.Host, []netip.Addr{nodeAddress(0), nodeAddress(ingressNode)})
	_, err = r.awaitWholeSite(ctx)
	return err
}

// askBystander returns the site and the nodes, as the last node without a fault sees them.
func (r *run) askBystander(ctx context.Context) (i instance, nodes []nodeEntry, err error) {
	for _, n := range slices.Backward(r.nodes) {
		if n.isWell() && !r.isCutOff(n) {
			if i, err = get[instance](ctx, n.client, "/v1/instances/"+r.site.id); err == nil {
				nodes, err = get[[]nodeEntry](ctx, n.client, "/v1/nodes")
			}
			return i, nodes, err
		}
	}
	return i, nil, errors.New("no node is without a fault")
}

// awaitWholeSite waits until the site could survive a fault.
func (r *run) awaitWholeSite(ctx context.Context) (i instance, _ error) {
	ok, why, err := r.pollUntil(ctx, r.startLimit(), func(ctx context.Context) (bool, string) {
		var nodes []nodeEntry
		var err error
		if i, nodes, err = r.askBystander(ctx); err != nil {
			return false, err.Error()
		}
		for _, n := range r.remainingNodes() {
			if e := findEntry(nodes, n.key); !n.isWell() || e.Live != "alive" || nodelabel.Unwritable(e.Labels) {
				return false, fmt.Sprintf("n%d has not recovered", n.i)
			}
		}
		switch v := r.site.visitor; {
		case i.Status != "SUCCESS" || len(i.Public) == 0 || len(i.Protection) == 0:
			return false, i.Status + ": " + i.Reason
		case v != nil && !v.isServed():
			return false, "its visitor is not served: " + v.lastFailure()
		}
		return i.Protection[0].InStep > 0 && i.Protection[0].Automatic, i.Protection[0].Text
	})
	if err == nil && !ok {
		err = fmt.Errorf("the site is not whole after %v: %s", r.startLimit(), why)
	}
	return i, err
}

// resolveRole waits for the last fault to heal, and returns the step with the number of the node that has its role now.
func (r *run) resolveRole(ctx context.Context, s scenario.Step) (scenario.Step, error) {
	i, err := r.awaitWholeSite(ctx)
	if err != nil {
		return s, err
	}
	holder, standby := serverA, serverB
	if i.Protection[0].Holder == r.nodes[serverB].key {
		holder, standby = standby, holder
	}
	r.site.faults = append(r.site.faults, fault{fmt.Sprintf("%s, %s", s.Node, s.Do), time.Now()})
	s.Node = scenario.Pick(fmt.Sprint(map[scenario.Pick]int{
		scenario.First: 0, scenario.Ingress: ingressNode, scenario.Holder: holder, scenario.Standby: standby, scenario.Witness: witnessNode,
	}[s.Node]))
	return s, nil
}

// checkSite ends the visits, and judges what the visitor has seen.
func (r *run) checkSite(ctx context.Context) error {
	v := r.site.visitor
	ok, why, err := r.pollUntil(ctx, r.startLimit(), func(context.Context) (bool, string) { return v.isServed(), v.lastFailure() })
	if err != nil {
		return err
	}
	visits := v.stop()
	if !ok {
		r.reportBroken(SiteServes, "the visitor is not served %v after the end: %s", r.startLimit(), why)
		return nil
	}
	rows, err := v.readRows(ctx, len(visits))
	if err != nil {
		return err
	}
	faults := slices.Concat([]fault{{what: "before the first fault"}}, r.site.faults, []fault{{at: time.Now()}})
	for k, f := range faults[:len(faults)-1] {
		t := tallyVisits(visits, rows, f.at, faults[k+1].at)
		if k > 0 {
			r.addNote("%s: served again after %v; %d of %d requests failed", f.what, t.longestWait.Round(100*time.Millisecond), t.failed, t.failed+t.confirmed)
		}
		if len(t.lost) > 0 {
			r.reportBroken(RowsKept, "%s: %d confirmed rows are lost, the first of them row %d", f.what, len(t.lost), t.lost[0])
		}
		if limit := r.Plan.Expect.Served; limit > 0 && t.longestWait > limit+r.site.longestStart {
			r.reportBroken(SiteServes, "%s: the visitor waited %v; the limit is %v, and %v for a start",
				f.what, t.longestWait.Round(time.Millisecond), limit, r.site.longestStart)
		}
	}
	all := tallyVisits(visits, rows, time.Time{}, time.Now())
	r.addNote("%d rows were confirmed, and %d of them are lost; %d requests failed", all.confirmed, len(all.lost), all.failed)
	r.addNote("the status was behind the truth for at most %v", r.site.longestFalse.Round(time.Second))
	return nil
}
