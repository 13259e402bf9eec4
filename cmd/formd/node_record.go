package main

import (
	"fmt"
	"maps"
	"os"
	"runtime"
	"strings"

	"github.com/formthefog/formation/cmd/internal/node/self/offer"
	"github.com/formthefog/formation/cmd/internal/protocol/accesslog"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
)

// buildNodeRecord returns the record that this node publishes. Fill in a new field of crdt.Node here.
// Values that change at run time, such as addresses and stored packs, are filled in by publishNode
// in cmd/internal/node/replicas/reconcile/node_record.go.
func (d *formd) buildNodeRecord() (crdt.Node, error) {
	n := crdt.Node{Key: d.id.NodeKey(), Name: resolveNodeName(d.cfg.Name), Region: d.cfg.Region, Version: versionText()}
	n.Accel, _ = d.vms.Accel()
	var err error
	if n.Labels, err = nodelabel.Parse(d.cfg.Label); err != nil {
		return n, usageProblem(err)
	}
	maps.Copy(n.Labels, config.IngressLabels(d.cfg)) // no conflict: these have the reserved prefix
	n.Labels[api.StrangerLimitsLabel] = d.strangerLimits.Label()
	n.Labels[sitepass.Label] = sitepass.Checked
	if form := d.cfg.AccessLogForm(); form != "" {
		n.Labels[accesslog.Label] = form
	}
	maps.Copy(n.Labels, d.keys.Labels())
	n.Labels[nodelabel.Hosts], n.Labels[place.ArchLabel] = nodelabel.HostsNamed, offer.Arch(d.cfg, runtime.GOARCH)
	n.Labels[nodelabel.Jobs] = nodelabel.JobsRun
	if d.cfg.Witness {
		n.Labels[nodelabel.Witness] = nodelabel.WitnessVotes
	}
	if d.id.RootKey != nil {
		n.Labels[nodelabel.RootKey] = nodelabel.RootKeyKept
	}
	if n.Total, err = offer.Measure(d.cfg); err != nil {
		return n, err
	}
	if asked := uint64(d.cfg.Memory); n.Total.Memory > 0 && n.Total.Memory < asked {
		d.warnAtStart(fmt.Sprintf("this node offers %s of memory instead of %s, because its host has no more; set memory to at most that",
			phrase.Bytes(n.Total.Memory), phrase.Bytes(asked)))
	}
	n.Operators, err = d.id.SignOperators(d.cfg.Operator)
	return n, err
}

// resolveNodeName returns the configured name, or else the first label of the hostname. It returns
// "" for localhost, because many hosts have that name.
func resolveNodeName(given string) string {
	if given != "" {
		return given
	}
	host, err := os.Hostname()
	if err != nil {
		return "" // a node without a name is shown by its key
	}
	host, _, _ = strings.Cut(strings.ToLower(host), ".")
	if host = strings.ReplaceAll(host, "_", "-"); host == "localhost" || !stmt.IsLabel(host) {
		return ""
	}
	return host
}
